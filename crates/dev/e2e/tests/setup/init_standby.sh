# Tests `init --standby-of` with an etcd that has mTLS and no users.
set -eux
ip link set lo up
. "$ROOT/crates/dev/e2e/tests/setup/hosts.sh"
trap 'stop_hosts; kill $(jobs -p) || true' EXIT
wait_until() { for _ in {1..600}; do "$@" && return; sleep 0.2; done; return 1; }

"$ROOT/contrib/make-certs" --cluster old etcd1=127.0.0.1 app
"$REAL/etcd" --{listen,advertise}-client-urls=https://127.0.0.1:2379 --client-cert-auth --trusted-ca-file=old/etcd1/ca.crt \
    --cert-file=old/etcd1/server.crt --key-file=old/etcd1/server.key 2>etcd.log &
cp old/app/ca.crt trusted.crt
app() { etcd-rs-ctl --cacert=trusted.crt --cert=old/app/client.crt --key=old/app/client.key --endpoints="https://$1:2379" "${@:2}"; }
wait_until app 127.0.0.1 put color red

create_host 127.0.0.11
init() {
    etcd-rs-utl init prod a=127.0.0.11 --standby-of https://127.0.0.1:2379 --standby-cacert old/app/ca.crt \
        --standby-cert old/app/client.crt --standby-key old/app/client.key
}
init
init | grep 'is up to date'
# Regression: with this setting of 0.1.4, the first restart after the promotion enabled authentication.
sed -i /^ETCD_AUTH_ROOT/d prod/cluster.env
etcd-rs-utl deploy prod
cat prod/authorities/ca.crt >>trusted.crt
wait_until app 127.0.0.11 standby promote
ssh -t 127.0.0.11 'systemctl restart etcd-rs'
wait_until grep 'ready to serve' hosts/127.0.0.11/units/etcd-rs.log
app 127.0.0.11 get color | grep red

# With the generated settings, the removal of the source changes no access either.
init
sed -i /^ETCD_STANDBY_/d prod/cluster.env
rm prod/*/source-client.key
etcd-rs-utl deploy prod --yes
# Regression: the steps of migration.md left the key of etcd's root on the hosts.
ssh -t 127.0.0.11 'rm /etc/etcd-rs/source-client.key'
etcd-rs-utl deploy prod --yes
[ -z "$(find prod hosts -name source-client.key)" ]
app 127.0.0.11 put color blue
