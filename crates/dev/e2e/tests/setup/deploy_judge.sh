# Tests `etcd-rs-utl deploy` with changes that a member survives, but that break the cluster later.
. "$ROOT/crates/dev/e2e/tests/setup/three_members.sh"

deploy() { etcd-rs-utl deploy prod "$@"; }
deploy

# With these certificates, the members can accept connections, but open none.
for file in prod/*/peer.crt; do
    reissue "$file" peer-ca serverAuth 90 >spoiled
    mv spoiled "$file"
done
spoiled() {
    local file
    for file in hosts/*/etc/etcd-rs/peer.crt; do openssl x509 -in "$file" -noout -purpose; done | grep -c '^SSL client : No'
}

# Regression: open connections hid such certificates, so all hosts got them. A repeat spreads nothing, also with other changes.
fails 'a new problem after the change of*a new connection to' deploy
refuses 'may get from the same change*name the other members' deploy --yes
refuses 'may get from the same change' deploy --dry-run
echo text >prod/cluster-files/note
fails 'may get from the same change' deploy
[ "$(spoiled)" = 1 ]

# The operator can overrule that. A repair passes, although the problems of the other host outlast its first step.
others=$(deploy 2>&1 | sed -n 's/.*name the other members: //p')
fails 'a new problem' deploy "${others% *}"
[ "$(spoiled)" = 2 ]
etcd-rs-utl init prod --renew
deploy

# A problem that stays is an error, but holds back no other change. Nor does it stop a run that leaves its host out.
key=hosts/127.0.0.13/etc/etcd-rs/peer.key
echo damaged >$key
echo other >prod/cluster-files/note
fails 'a problem remains*c: cannot use its changed TLS files' deploy
[ "$(cat hosts/*/etc/etcd-rs/note | uniq)" = other ]
etcd-rs-utl init prod --renew
deploy a b
rm $key
deploy

# A quota below the size of the store reaches one host. A larger one ends the alarm.
head -c 100000 /dev/zero | tr '\0' x | etcd-rs-ctl put large
echo ETCD_QUOTA_BACKEND_BYTES=50000 >>prod/cluster.env
fails 'a new problem*the store takes' deploy
refuses 'may get from the same change' deploy
is_full() { ! etcd-rs-ctl put small x; }
wait_until is_full
sed -i s/=50000/=5000000/ prod/cluster.env
deploy
etcd-rs-ctl put small x
