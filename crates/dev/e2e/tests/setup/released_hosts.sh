# Continues on the hosts that scripts/record-hosts has left with each release.
# shellcheck disable=SC2317 # wait_until calls the conditions.
set -eux
ip link set lo up
setup=$ROOT/crates/dev/e2e/tests/setup
export TEST_SHELL=$$ ETCDCTL_DIAL_TIMEOUT=1m ETCDCTL_COMMAND_TIMEOUT=1m
wait_until() { for _ in {1..600}; do "$@" && return; sleep 0.2; done; return 1; }

check_deployed() (
    cd /srv/data/deployed
    . "$setup/hosts.sh"
    trap stop_hosts EXIT
    etc=hosts/127.0.0.11/etc
    mkdir -p $etc/ssl/certs
    cp /etc/hosts $etc/
    cp /etc/ssl/certs/ca-certificates.crt $etc/ssl/certs/
    # The recorded certificates expire.
    etcd-rs-utl init prod --renew
    etcd-rs-utl deploy prod
    grep -x ETCD_QUOTA_BACKEND_BYTES=4000000000 $etc/etcd-rs/etcd-rs.env
    . prod/root/env
    [ "$(etcd-rs-ctl get color --print-value-only)" = blue ]
    etcd-rs-ctl put color green
    # The text depends on the age of the record.
    etcd-rs-utl restore prod --to-revision "$(<revision)" --yes 2>&1 | grep -e 'Nothing to restore' -e 'For another restore'
    [ "$(etcd-rs-ctl get color --print-value-only)" = green ]
)

check_switched() (
    cd /srv/data/switched
    export HOSTS_DIRECTORY=$PWD/hosts PATH=$setup/switch:$PATH
    has() { [ "$(bin/etcdctl --endpoints=127.0.0.11:2379 get "$1" --print-value-only)" = switch ]; }
    has_ended() { ! kill -0 "$(<hosts/h1/pid)"; }
    mkdir bin
    cp "$REAL"/etcd* bin/
    ssh h1 'systemctl start etcd.service'
    wait_until has after
    etcd-rs-utl switch-to-etcd --yes --wait=5m h1
    [ "$(readlink "/proc/$(<hosts/h1/pid)/exe")" = "$PWD/bin/etcd" ]
    has before
    has after
    kill "$(<hosts/h1/pid)"
    wait_until has_ended
)

checked=0
for archive in "$ROOT"/released/data/*.tar.gz; do
    tar -t -f "$archive" ./deployed >/dev/null 2>&1 || continue
    mkdir -p "srv/$checked"/{bin,data}
    mount --bind "srv/$checked" /srv
    ln -s "$(command -v etcd-rs)" /srv/bin/
    tar -x -f "$archive" -C /srv/data --no-same-owner ./deployed ./switched
    check_deployed
    check_switched
    checked=$((checked + 1))
done
[ $checked -gt 0 ]
