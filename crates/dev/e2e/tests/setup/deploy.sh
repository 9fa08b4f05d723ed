# Tests the rollout of `etcd-rs-utl deploy` on three hosts. `make test-hosts` adds packages, sudo, sshd and systemd.
. "$ROOT/crates/dev/e2e/tests/setup/three_members.sh"

deploy() { etcd-rs-utl deploy prod "$@"; }
leader() { etcd-rs-ctl endpoint status | awk -F ', ' '$9 == "true" { print $1 }' | grep -o '127[0-9.]*'; }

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
openssl rand -hex 32 >prod/cluster-files/jwt.key
echo ETCD_AUTH_TOKEN=jwt,sign-method=HS256,priv-key=/etc/etcd-rs/jwt.key >>prod/cluster.env
interrupt 1 'enable etcd-rs$' deploy prod
deploy
all_run_with ETCD_CLIENT_CRL_FILE=/etc/etcd-rs/crl.pem
openssl rand -hex 32 >prod/cluster-files/jwt.key
interrupt 2 'enable etcd-rs$' deploy prod
deploy
[ "$(restarted | tr ' ' '\n' | sort | xargs)" = "${addresses[*]}" ]

# A changed revocation list needs no restart.
etcd-rs-utl init prod --client leaked=root
revoke -revoke prod/leaked/client.crt
revoke -gencrl -out prod/cluster-files/crl.pem
deploy
cmp prod/cluster-files/crl.pem hosts/127.0.0.13/etc/etcd-rs/crl.pem
[ -z "$(restarted)" ]
