# Runs the commands of a documentation page for docs.rs: each directory in `steps` holds one.
#
# The shell has a network of its own with the addresses that the pages use, and an empty /var/lib. Servers run in the
# background; clients start after all servers are ready.
set -u
ip link set lo up
for address in 10.0.0.{1..4} 10.0.1.{1..3} 10.0.2.{1..4}; do ip address add "$address/32" dev lo; done
mkdir var logs
mount --bind var /var/lib

# Long enough for an election on a busy machine.
export ETCDCTL_API=3 ETCDCTL_DIAL_TIMEOUT=1m ETCDCTL_COMMAND_TIMEOUT=1m

# The process of each member, and its command line for a restart.
declare -A process line

serve() { # NAME PROGRAM FLAG...
    local name=$1
    shift
    line[$name]=$(printf '%q ' "$@")
    : >"logs/$name"
    setpriv --pdeathsig KILL "$@" >>"logs/$name" 2>&1 &
    process[$name]=$!
}

halt() { # NAME
    kill "${process[$1]}"
    wait "${process[$1]}" || true
    unset "process[$1]"
}

all_ready() {
    local name
    for name in "${!process[@]}"; do
        until grep -qE 'ready to (serve|proxy) client requests|started gRPC proxy' "logs/$name"; do
            kill -0 "${process[$name]}" 2>/dev/null || { cat "logs/$name"; return 1; }
            sleep 0.05
        done
    done
}

etcd-rs() {
    case " $* " in *' --version '* | *' --help '*) command etcd-rs "$@"; return ;; esac
    local name='--name[ =]([^ ]+)'
    if [[ "$*" =~ $name ]]; then name=${BASH_REMATCH[1]}; else name=default; fi
    case ${1:-} in gateway | grpc-proxy) name=$1 ;; esac
    serve "$name" etcd-rs "$@"
}
etcd() { serve etcd etcd "$@"; }
etcd-rs-ctl() {
    all_ready || return
    # The page starts this command in the background, and `$!` must be its process.
    if [ "${1:-} ${2:-}" = 'backup run' ]; then exec setpriv --pdeathsig KILL etcd-rs-ctl "$@"; fi
    # The page ends this command with Ctrl-C, so it must not outlive the test.
    if [ "${1:-}" = watch ] && [ "$BASHPID" != $$ ]; then exec setpriv --pdeathsig KILL etcd-rs-ctl "$@"; fi
    case " $* " in
        # The page ends this command with Ctrl-C, and a hidden step does so with this file.
        *' make-mirror '*) echo "$BASHPID" >mirror.pid && exec etcd-rs-ctl "$@" ;;
        *' standby '*) repeat_while_late "$@" ;;
        # A busy machine causes findings that pass.
        ' check cluster ') wait_until is_green; cat logs/check; grep -q '^No problems found' logs/check ;;
        *) command etcd-rs-ctl "$@" ;;
    esac
}
is_green() { command etcd-rs-ctl check cluster >logs/check 2>&1 && ! grep -qE "^ADVICE +.(cpu|reads)" logs/check; }
# On a busy machine a standby lags, or the source has not yet dropped the watcher of a former leader.
repeat_while_late() {
    local late='not compared yet|behind the source|cannot be reached|timed out|other clients watch'
    local output status
    for _ in {1..100}; do
        output=$(command etcd-rs-ctl "$@" 2>&1) && status=0 || status=$?
        [[ $output =~ $late ]] || break
        # A change that has succeeded must not run again, even if it quotes the obstacles that it has overridden.
        [[ $status != 0 || " $* " == *' standby status '* ]] || break
        sleep 0.2
    done
    echo "$output"
    return "$status"
}
# These hosts have the binaries already, and the reader confirms each question.
etcd-rs-utl() {
    case $1 in
        deploy) if [ "${*: -2:1}" = --package ]; then set -- "${@:1:$#-2}"; fi ;;
        restore) set -- "$@" --yes ;;
    esac
    command etcd-rs-utl "$@"
}
etcdctl() { all_ready && command etcdctl "$@"; }
curl() { all_ready && command curl --silent --show-error "$@"; }

# Stands for the service manager of the host whose member is called $NAME.
systemctl() { # COMMAND etcd-rs
    local name=${NAME:-default}
    case $1 in
        stop | disable) halt "$name" ;;
        start) eval "serve $name ${line[$name]}" ;;
        restart) halt "$name" && eval "serve $name ${line[$name]}" ;;
        daemon-reload) ;;
        *) return 1 ;;
    esac
}

# Repeats a command until it succeeds, where a reader would wait or look again.
wait_until() { # COMMAND...
    local deadline=$((SECONDS + 120))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || return 1
        sleep 0.2
    done
}

# The clusters below must not lose their leader, and with it a request, because the machine is busy.
patient=--election-timeout=5000

# What `make cluster` runs after its build.
start_local_cluster() {
    ETCD_RS=$(type -P etcd-rs) setpriv --pdeathsig TERM contrib/local-cluster "$patient" "$@" >logs/cluster 2>&1 &
    local_cluster=$!
    wait_until etcd-rs-ctl endpoint health
}
stop_local_cluster() { kill "$local_cluster" && { wait "$local_cluster" || true; }; }

# All hosts connect from one address, which every certificate lists.
connect_from_loopback() {
    local address
    for address in 10.0.0.{1..4} 10.0.2.2; do ip route replace local "$address" dev lo table local src 127.0.0.1; done
}

# Starts three members that read their certificates in `prod`, and points the clients to them.
start_mtls_cluster() { # FLAG..., in which NAME stands for the member
    local n
    connect_from_loopback
    for n in 1 2 3; do
        etcd-rs --name "node$n" --data-dir "/var/lib/etcd-rs/node$n" "$patient" "${@/NAME/node$n}" \
            --{listen,initial-advertise}-peer-urls="https://10.0.0.$n:2380" \
            --{listen,advertise}-client-urls="https://10.0.0.$n:2379" \
            --cert-file "prod/node$n/server.crt" --key-file "prod/node$n/server.key" \
            --trusted-ca-file "prod/node$n/ca.crt" --client-cert-auth \
            --peer-cert-file "prod/node$n/peer.crt" --peer-key-file "prod/node$n/peer.key" \
            --peer-trusted-ca-file "prod/node$n/peer-ca.crt" \
            --initial-cluster node1=https://10.0.0.1:2380,node2=https://10.0.0.2:2380,node3=https://10.0.0.3:2380
    done
    . prod/root/env
    all_ready
}

. "$ROOT/crates/dev/e2e/tests/setup/hosts.sh"

start_hosts() { # ADDRESS...
    local host
    connect_from_loopback
    printf '127.0.0.1 localhost\n10.0.0.3 db3.example.com\n' >hosts-file
    mount --bind hosts-file /etc/hosts
    for host in "$@"; do create_host "$host"; done
}

# Waits until the member of each host has become ready since its last start.
wait_for_hosts() {
    local unit
    for unit in hosts/*/units/etcd-rs.log; do
        wait_until grep -q 'ready to serve client requests' "$unit" || { tail hosts/*/units/*.log; return 1; }
    done
}

# Builds the cluster of production.md, with a directory as its backup.
start_production_cluster() {
    local members=(node1=10.0.0.1 node2=10.0.0.2 node3=db3.example.com)
    start_hosts "${members[@]#*=}"
    mkdir share
    etcd-rs-utl init prod "${members[@]}" --backup "$PWD/share"
    etcd-rs-utl deploy prod
    . prod/root/env
}

# Leaves a host as it is after the installation of the package.
lose_host() { # ADDRESS
    ssh -t "$1" 'systemctl stop etcd-rs' && rm -r "hosts/$1" && create_host "$1"
}

# Serves s3://bucket on port 9000, with the placeholders of production.md as its credentials.
start_bucket() { # PROGRAM
    mkdir -p minio/bucket
    HOME=$PWD MINIO_ROOT_USER=YOUR-KEY-ID MINIO_ROOT_PASSWORD=YOUR-SECRET MINIO_UPDATE=off MINIO_BROWSER=off \
        setpriv --pdeathsig KILL "$1" server --quiet --address 127.0.0.1:9000 minio >logs/minio 2>&1 &
    wait_until command curl --silent --fail 127.0.0.1:9000/minio/health/ready
}

# Sends requests to every member until `stop_workload`, which fails if any request did. Each request makes a new
# handshake, and curl does not retry a failed one. Like most clients, the workload reads its TLS files only at its start.
start_workload() { # CLIENT_DIRECTORY
    all_ready && rm -rf workload && cp -r "$1" workload || return
    (
        while [ ! -e workload/stop ] && kill -0 $$; do workload_round || exit; done
        workload_round
    ) >logs/workload 2>&1 &
    workload=$!
    workload_round
}
workload_round() {
    local url files=(--cacert workload/ca.crt --cert workload/client.crt --key workload/client.key)
    for url in ${ETCDCTL_ENDPOINTS//,/ }; do
        command curl --silent --show-error --fail "${files[@]}" "$url/v3/kv/put" -d '{"key":"YQ=="}' || return
        env -u ETCDCTL_ENDPOINTS -u ETCDCTL_CACERT -u ETCDCTL_CERT -u ETCDCTL_KEY \
            etcdctl "${files[@]}" --endpoints "$url" put a b || return
    done
}
stop_workload() {
    touch workload/stop
    wait "$workload" || { tail logs/workload; return 1; }
}

# Building, installing and testing take too long here. This checks that the targets exist.
make() { command make --directory "$ROOT" --dry-run "$@" >/dev/null; }
# There is no registry in this network, and the lock files of packages may need one.
cargo() { (cd "$ROOT" && command cargo "$@" --offline --allow-dirty --exclude-lockfile); }

# A step fails if any of its commands does.
set -o errtrace
trap 'code=$?' ERR
for step in steps/*; do
    code=0
    . "$step/command" >"$step/output" 2>&1
    echo "$code" >"$step/code"
    [ "$code" = 0 ] || [ -e "$step/fails" ] || break
done

# A server that the last step started may not have set its parent-death signal yet.
for pid in $(jobs -pr); do
    if [[ " ${process[*]} " == *" $pid "* ]]; then kill -KILL "$pid" && wait "$pid"; fi
done 2>/dev/null
