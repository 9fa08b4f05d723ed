# Tests `etcd-rs-utl deploy` on three hosts. `make test-hosts` adds packages, sudo, sshd and systemd.
. "$ROOT/crates/dev/e2e/tests/setup/three_members.sh"

deploy() { etcd-rs-utl deploy prod "$@"; }
leader() { etcd-rs-ctl endpoint status | awk -F ', ' '$9 == "true" { print $1 }' | grep -o '127[0-9.]*'; }
all_run_with() { # VARIABLE=VALUE
    local pid
    for pid in hosts/*/units/etcd-rs.pid; do grep -qxzF "$1" "/proc/$(<"$pid")/environ"; done
}

# Regression: the documented commands deleted a directory in the administrator's home.
mkdir hosts/127.0.0.11/home/a && echo kept >hosts/127.0.0.11/home/a/file
printf 'Authorised users only' >hosts/127.0.0.12/banner
on 127.0.0.11 'systemctl start etcd-rs'
fails 'no quorum without b, c' deploy a
deploy
rm hosts/127.0.0.12/banner
[ "$(cat hosts/*/home/*/*)" = kept ]
is_clean() { ! compgen -G 'hosts/*/run/etcd-rs-deploy/run.*'; }
wait_until is_clean
etcd-rs-ctl backup list share | grep revisions
restarted

# Neither a repeat nor new certificates restart anything. A dry run writes nothing, also on the workstation.
deploy | grep -c 'no change' | grep 3
etcd-rs-utl init prod --renew
deploy
cmp prod/c/peer.crt hosts/127.0.0.13/etc/etcd-rs/peer.crt
echo ETCD_MAX_TXN_OPS=200 >>prod/cluster.env
echo AWS_SECRET_ACCESS_KEY=hidden >>prod/cluster.env
before=$(hosts_state; cat prod/*/etcd-rs.env)
plan=$(deploy --dry-run)
[[ $plan == *'set ETCD_MAX_TXN_OPS=200'*'restart the member'* && $plan != *hidden* ]]
[[ $(hosts_state; cat prod/*/etcd-rs.env) == "$before" && -z $(restarted) ]]

# A member that is down comes first, and the leader last. Meanwhile the quorum protects the others.
last=$(leader)
for down in "${addresses[@]}"; do [ "$down" = "$last" ] || break; done
on "$down" 'systemctl stop etcd-rs'
if [ "$down" = 127.0.0.11 ]; then other=b; else other=a; fi
refuses 'would end the quorum' deploy $other --yes
deploy
[[ $(restarted) == "$down "*" $last" ]]
all_run_with ETCD_MAX_TXN_OPS=200

# A bad setting reaches one host, whose log names it. The corrected one repairs that member.
cp -r prod stale
echo ETCD_MAX_TXN_OPS=many >>prod/cluster.env
fails 'the member has ended*many' deploy
[ "$(cat hosts/*/etc/etcd-rs/etcd-rs.env | grep -c many)" = 1 ]
sed -i /many/d prod/cluster.env
deploy
[ "$(restarted | tr ' ' '\n' | sort -u | wc -l)" = 1 ]

# An interruption between the copy and the restart does not look finished, also if only a file has changed.
: >index
printf '[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\ndefault_crl_days=30\n' >ca.cnf
revoke() { openssl ca -config ca.cnf -cert prod/authorities/ca.crt -keyfile prod/authorities/ca.key "$@"; }
revoke -gencrl -out prod/cluster-files/crl.pem
echo ETCD_CLIENT_CRL_FILE=/etc/etcd-rs/crl.pem >>prod/cluster.env
interrupt 1 'enable etcd-rs$' deploy prod
deploy
all_run_with ETCD_CLIENT_CRL_FILE=/etc/etcd-rs/crl.pem
etcd-rs-utl init prod --client leaked=root
revoke -revoke prod/leaked/client.crt
revoke -gencrl -out prod/cluster-files/crl.pem
interrupt 2 'enable etcd-rs$' deploy prod
deploy
[ "$(restarted | tr ' ' '\n' | sort | xargs)" = "${addresses[*]}" ]

# A stale copy undoes nothing without a confirmation, by either way. A current copy needs none.
refuses 'would undo them*--overwrite' etcd-rs-utl deploy stale --yes
scp -r stale/b 127.0.0.12:
refuses 'from a newer copy' on 127.0.0.12 b/install
cp -r prod current
sed -i 's/200ms/300ms/' current/backup.env
etcd-rs-utl deploy current
[ "$(grep restart orders)" = '127.0.0.11 restart etcd-rs-backup' ]
refuses 'would undo them' deploy b
deploy --overwrite

# Another cluster, a host's own edit, a host that is down and a request that waits all stop the run before a change.
etcd-rs-utl init staging a=127.0.0.11
refuses 'set up for another member' etcd-rs-utl deploy staging
settings=hosts/127.0.0.13/etc/etcd-rs/etcd-rs.env
cp $settings unedited
echo ETCD_RESTORE_REQUEST=1@empty >>$settings
refuses 'has the restore request 1@empty' deploy
echo ETCD_MAX_TXN_OPS=300 >>prod/cluster.env
refuses 'was edited on this host' deploy
cp unedited $settings
cp prod/cluster.env unedited
echo ETCD_FORCE_NEW_CLUSTER=true >>prod/cluster.env
refuses 'would split the cluster' deploy
cp unedited prod/cluster.env
echo ETCD_DATA_DIR=/var/lib/etcd-rs/moved >>prod/b/etcd-rs.env
deploy --dry-run
mv hosts/127.0.0.13 away
fails 'No route to host*name the others: a b' deploy
mv away hosts/127.0.0.13

# A second run waits for the lock. The first one keeps it only as long as its connection lasts.
mkfifo held
on 127.0.0.12 'flock /run/etcd-rs-deploy/lock cat' <held &
exec 7>held
wait_until eval '! flock -n hosts/127.0.0.12/run/etcd-rs-deploy/lock true'
echo ETCD_RESTORE_REQUEST=1@empty >>prod/cluster.env
: >orders
# A cluster without a quorum can be repaired, but no member may then leave its data. The request stays in the directory.
for address in 127.0.0.11 127.0.0.13; do on $address 'systemctl stop etcd-rs' 7>&-; done
deploy >second 2>&1 7>&- &
wait_until grep 'Waiting for b' second
exec 7>&-
if wait $!; then exit 1; fi
grep 'b: the member would start empty' second
sed -i /moved/d prod/b/etcd-rs.env
deploy >second 2>&1
all_run_with ETCD_MAX_TXN_OPS=300
grep 'leaves out ETCD_RESTORE_REQUEST' second
if grep RESTORE_REQUEST= hosts/*/etc/etcd-rs/etcd-rs.env; then exit 1; fi
sed -i /RESTORE_REQUEST/d prod/cluster.env

# Two members pause their writes for a restart, so the user must agree. A shorter list needs no restart. A typo shows.
etcd-rs-ctl member remove "$(etcd-rs-ctl member list | grep ', c,' | cut -d, -f1)"
mv prod/c removed
restarted
[[ $(deploy 2>&1) == *'c at 127.0.0.13 has left prod'*'a backup there'*'The cluster is serving.' ]]
[ -z "$(restarted)" ]
echo ETCD_MAX_TXN_OPPS=400 >>prod/cluster.env
refuses 'writes will pause*--yes' deploy
output=$(deploy --yes 2>&1)
[[ $output == *'b ignores ETCD_MAX_TXN_OPPS'*'The cluster is serving.' && $output != *'has left'* ]]

# A backup that cannot run or cannot be checked is an error.
echo 'BACKUP_FLAGS=--unknown' >>prod/backup.env
fails 'the backup has ended*unknown' deploy
mv hosts/127.0.0.11 away
fails 'a, which runs the backup, is unreachable' deploy b
mv away hosts/127.0.0.11
