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
    case " $* " in
        # The page ends this command with Ctrl-C, and a hidden step does so with this file.
        *' make-mirror '*) echo "$BASHPID" >mirror.pid && exec etcd-rs-ctl "$@" ;;
        *' standby '*) repeat_while_late "$@" ;;
        *) command etcd-rs-ctl "$@" ;;
    esac
}
# On a busy machine a standby lags, or the source has not yet dropped the watcher of a former leader.
repeat_while_late() {
    local late='not compared yet|behind the source|cannot be reached|timed out|other clients watch'
    local output status
    for _ in {1..100}; do
        output=$(command etcd-rs-ctl "$@" 2>&1) && status=0 || status=$?
        [[ $output =~ $late ]] || break
        sleep 0.2
    done
    echo "$output"
    return "$status"
}
etcdctl() { all_ready && command etcdctl "$@"; }
curl() { all_ready && command curl --silent --show-error "$@"; }

# Stands for the service manager of the host whose member is called $NAME.
systemctl() { # COMMAND etcd-rs
    local name=${NAME:-default}
    case $1 in
        stop) halt "$name" ;;
        start) eval "serve $name ${line[$name]}" ;;
        restart) halt "$name" && eval "serve $name ${line[$name]}" ;;
        *) return 1 ;;
    esac
}

# Building, installing and testing take too long here. This checks that the targets exist.
make() { command make --directory "$ROOT" --dry-run "$@" >/dev/null; }
# There is no registry in this network. The lock files of packages need one: no build fetches the crate that
# crates/support/histogram replaces.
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
