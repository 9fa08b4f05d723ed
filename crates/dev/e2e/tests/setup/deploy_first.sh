# Tests what the first deploy to a host does about the ports and the data that it finds there.
. "$ROOT/crates/dev/e2e/tests/setup/three_members.sh"

host=hosts/127.0.0.11 url=https://127.0.0.11:2380
etc=$host/etc/etcd-rs data=$host/lib/etcd-rs/cluster/a
accepts() { etcd-rs-utl deploy "$@" --dry-run; }
refuses_data() { refuses 'nothing shows that it belongs to this cluster*mv -T' etcd-rs-utl deploy "$@"; }
reinstall() { on "$1" 'systemctl stop etcd-rs' && rm -r "hosts/$1/etc/etcd-rs" && create_host "$1"; }
for directory in trial next; do etcd-rs-utl init $directory a=127.0.0.11,127.0.0.1; done

# Regression: beside another server, the unit kept restarting, and took the port later. Another address is no obstacle.
beside() { # ADDRESS:PORT COMMAND...
    etcd-rs gateway start --endpoints=127.0.0.9:9 --listen-addr="$1" 2>/dev/null &
    wait_until eval "ss -Hltnp | grep pid=$!,"
    "${@:2}"
    kill $!
    wait $! || true
}
beside 0.0.0.0:2379 refuses 'another program listens on *:2379 (etcd-rs)' etcd-rs-utl deploy trial
beside 127.0.0.11:2380 refuses 'another program listens on 127.0.0.11:2380' etcd-rs-utl deploy trial
etcd-rs-utl init saved a=127.0.0.11 --backup /var/lib/backup
beside 127.0.0.1:2382 refuses 'another program listens on 127.0.0.1:2382' etcd-rs-utl deploy saved
[ -z "$(ls $host/units)" ]
beside 127.0.0.1:2379 etcd-rs-utl deploy trial
. trial/root/env
etcd-rs-ctl put color blue
etcd-rs-ctl snapshot save saved.db

# Regression: a reused host gave a new cluster the old keys and users. The member's own data stays welcome.
mv $etc/etcd-rs.env .
refuses_data next
scp -r next/a 127.0.0.11:
refuses 'nothing shows' on 127.0.0.11 a/install
etcd-rs-utl init trial --renew
accepts trial
reinstall 127.0.0.11
refuses_data trial
cp trial/a/peer.key $etc/
accepts trial
refuses_data next

# A restore must have been for this member.
rm $etc/peer.key
restore() { rm -r $data && etcd-rs-utl snapshot restore saved.db --data-dir $data --name a "$@"; }
restore --initial-advertise-peer-urls https://127.0.0.12:2380 --initial-cluster a=https://127.0.0.12:2380
refuses_data next
restore --initial-advertise-peer-urls $url --initial-cluster a=$url
accepts next
restore --initial-advertise-peer-urls $url --initial-cluster a=$url \
    --initial-cluster-token "$(sed -n 's/^ETCD_INITIAL_CLUSTER_TOKEN=//p' next/a/etcd-rs.env)"
etcd-rs-utl deploy next
. next/root/env
etcd-rs-ctl get color | grep blue
reinstall 127.0.0.11
accepts next
refuses_data prod

# The data of the other members vouches for a reinstalled host, also while they are down.
mv $data former
etcd-rs-utl deploy prod
stop_hosts
reinstall 127.0.0.11
accepts prod a
mv $data own && mv former $data
refuses_data prod a
