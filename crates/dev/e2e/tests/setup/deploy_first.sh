# Tests what the first deploy to a host does about the ports and the data that it finds there, or misses.
. "$ROOT/crates/dev/e2e/tests/setup/three_members.sh"

host=hosts/127.0.0.11 url=https://127.0.0.11:2380
etc=$host/etc/etcd-rs data=$host/lib/etcd-rs/cluster/a
check() { install_on 127.0.0.11 "$1/a" --check; }
refuses_data() { fails 'nothing shows that it belongs to this cluster*mv -T' "$@"; }
reinstall() { rm -r $etc && create_host 127.0.0.11; }
for directory in trial next; do etcd-rs-utl init $directory a=127.0.0.11,127.0.0.1; done

# Regression: members that had left one by one, without a deploy in between, started a second, empty cluster.
asks() { refuses 'have moved*second, empty cluster*--overwrite' etcd-rs-utl deploy "$1" --yes; }
does_not_ask() {
    etcd-rs-utl deploy "$@" --dry-run >plan
    [[ $(cat plan) != *'have moved'* ]]
}
inits() { # DIRECTORY ARGUMENTS...
    local arguments
    for arguments in "${@:2}"; do xargs etcd-rs-utl init "$1" <<<"$arguments"; done
}
old='a=127.0.0.21 b=127.0.0.22'
inits moved "$old" a=127.0.0.11 b=127.0.0.12
asks moved
inits reused 'a=127.0.0.11 b=127.0.0.22' a=127.0.0.21 b=127.0.0.11 a=127.0.0.12
asks reused
inits late "$old" "--backup $PWD/share" 'a=127.0.0.11 b=127.0.0.12'
asks late
inits sole a=127.0.0.21 b=127.0.0.12
mv sole/a left
asks sole
inits mistyped 'a=127.0.0.11 b=127.0.0.22' b=127.0.0.12
does_not_ask mistyped
inits unused "$old" a=127.0.0.11,127.0.0.21 b=127.0.0.12,127.0.0.22
does_not_ask unused
inits lost "$old --backup $PWD/share" a=127.0.0.11 b=127.0.0.12
does_not_ask lost
inits lost --renew
does_not_ask lost
# Regression: a backup that moved during or after the members hid their move.
inits lost "--backup $PWD/other-share"
asks lost
inits midway "$old --backup $PWD/share" a=127.0.0.11 "b=127.0.0.12 --backup $PWD/other-share"
asks midway
inits partly "a=127.0.0.11 b=127.0.0.22 --backup $PWD/share" b=127.0.0.12 "--backup $PWD/other-share"
does_not_ask partly

# Regression: beside another server, the unit kept restarting, and took the port later. Another address is no obstacle.
beside() { # ADDRESS:PORT COMMAND...
    setpriv --pdeathsig KILL etcd-rs gateway start --endpoints=127.0.0.9:9 --listen-addr="$1" 2>/dev/null &
    wait_until eval "ss -Hltnp | grep pid=$!,"
    "${@:2}"
    kill $!
    wait $! || true
}
beside 0.0.0.0:2379 refuses 'another program listens on *:2379 (etcd-rs)' etcd-rs-utl deploy trial
beside 127.0.0.11:2380 refuses 'another program listens on 127.0.0.11:2380' install_on 127.0.0.11 trial/a
etcd-rs-utl init saved a=127.0.0.11 --backup /var/lib/backup
beside 127.0.0.1:2382 fails 'another program listens on 127.0.0.1:2382' check saved
[ -z "$(ls $host/units)" ]
beside 127.0.0.1:2379 install_on 127.0.0.11 trial/a --copy
on 127.0.0.11 'systemctl start etcd-rs'
wait_until grep -q 'ready to serve' $host/units/etcd-rs.log
. trial/root/env
etcd-rs-ctl snapshot save saved.db

# Regression: a reused host gave a new cluster the old keys and users. The member's own data stays welcome.
mv $etc/etcd-rs.env .
refuses_data install_on 127.0.0.11 next/a
etcd-rs-utl init trial --renew
check trial
on 127.0.0.11 'systemctl stop etcd-rs'
reinstall
refuses_data check trial
cp trial/a/peer.key $etc/
check trial
reinstall

# The data of another member vouches for a reinstalled host, if that member is set up for the same cluster.
etcd-rs-utl init trial b=127.0.0.12
mkdir -p hosts/127.0.0.12/lib/etcd-rs/cluster/b/member
cp $data/member/IDENTITY hosts/127.0.0.12/lib/etcd-rs/cluster/b/member/
cp trial/b/etcd-rs.env hosts/127.0.0.12/etc/etcd-rs/
etcd-rs-utl deploy trial a --dry-run
etcd-rs-utl init next b=127.0.0.12
refuses_data etcd-rs-utl deploy next a

# A restore must have been for this member. After a start, only the token in its id shows that.
restore() { # URL FLAG...
    rm -r $data
    etcd-rs-utl snapshot restore saved.db --data-dir $data --name a --initial-advertise-peer-urls "$1" \
        --initial-cluster "a=$1" "${@:2}"
}
restore https://127.0.0.12:2380
refuses_data check next
restore $url
check next
touch $data/member/LOG_DIR
refuses_data check next
restore $url --initial-cluster-token "$(sed -n 's/^ETCD_INITIAL_CLUSTER_TOKEN=//p' next/a/etcd-rs.env)"
touch $data/member/LOG_DIR
check next
refuses_data check trial

# The last member may leave the first host once another has the data.
etcd-rs-utl init trial a=127.0.0.13
does_not_ask trial a

# Regression: new hosts that had waited for a restore started empty, without a question, once they got another backup.
inits waiting "a=127.0.0.21 --backup $PWD/share" a=127.0.0.13
install_on 127.0.0.13 waiting/a --copy
does_not_ask waiting 2>warning
grep 'keep those hosts off' warning
inits waiting "--backup $PWD/other-share"
asks waiting
