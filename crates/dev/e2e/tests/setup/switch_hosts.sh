# Stands for hosts on which systemd runs a real etcd. `make test-hosts` adds a real systemd, and reboots.
set -eux
ip link set lo up
export HOSTS_DIRECTORY=$PWD/hosts TEST_SHELL=$$ PATH=$ROOT/crates/dev/e2e/tests/setup/switch:$PATH
trap 'tail -n 5 hosts/*/log >&2' ERR

wait_until() { for _ in {1..600}; do "$@" && return; sleep 0.2; done; return 1; }
ctl() { "$REAL/etcdctl" --endpoints="127.0.0.1$1:2379" --command-timeout=30s "${@:2}"; } # NUMBER ARGUMENT...
start() { for number; do ssh "h$number" 'systemctl start etcd.service'; done; for number; do wait_until ctl "$number" get a; done; }
has_ended() { ! kill -0 "$(<"hosts/h$1/pid")"; }
halt() { for number; do kill -KILL "$(<"hosts/h$number/pid")"; wait_until has_ended "$number"; done; }
create() { # NUMBER FLAG...
    local host=$PWD/hosts/h$1
    mkdir -p "$host"/{etc/systemd/system,run,active}
    echo "$1" >"$host/etc/machine-id"
    echo 0::/system.slice/etcd.service >"$host/cgroup"
    touch "$host/active/app.service"
    echo ExecStart="$PWD/bin/etcd" --data-dir="$host/data" --election-timeout=3000 --listen-peer-urls="http://127.0.0.1$1:2380" \
        --{listen,advertise}-client-urls="http://127.0.0.1$1:2379" "${@:2}" >"$host/etc/systemd/system/etcd.service"
}
create_cluster() {
    local number cluster=m1=http://127.0.0.11:2380,m2=http://127.0.0.12:2380,m3=http://127.0.0.13:2380
    for number in 1 2 3; do
        create $number --name=m$number --initial-cluster=$cluster --initial-advertise-peer-urls=http://127.0.0.1$number:2380
    done
}
switch() { etcd-rs-utl "switch-$1-etcd" --yes --wait=5m "${@:2}"; } # DIRECTION HOST...
fails() { # PATTERN DIRECTION HOST...
    local output
    if output=$(switch "${@:2}" 2>&1); then return 1; fi
    grep "$1" <<<"$output" || { echo "$output" >&2; return 1; }
}
says() { # PATTERN DIRECTION HOST...
    switch "${@:2}" >output 2>&1 && grep "$1" output && return
    cat output >&2
    return 1
}
runs() { for number in "${@:2}"; do [[ $(readlink "/proc/$(<"hosts/h$number/pid")/exe") == */"$1" ]] || return; done; }
has() { [ "$(ctl "$1" get "$2" --print-value-only)" = "$3" ]; } # NUMBER KEY VALUE
mkdir bin
cp "$REAL"/etcd* bin/
