# The start of the tests of `deploy` and `restore`: a directory for three hosts, and helpers.
set -eux
ip link set lo up
. "$ROOT/crates/dev/e2e/tests/setup/hosts.sh"
trap stop_hosts EXIT
export ETCDCTL_DIAL_TIMEOUT=1m ETCDCTL_COMMAND_TIMEOUT=1m

addresses=(127.0.0.11 127.0.0.12 127.0.0.13)
for address in "${addresses[@]}"; do create_host "$address"; done
mkdir share
etcd-rs-utl init prod a=127.0.0.11,127.0.0.1 b=127.0.0.12,127.0.0.1 c=127.0.0.13,127.0.0.1 --backup "$PWD/share"
sed -i 's/--listen-metrics=:2382/--interval=200ms/' prod/backup.env
. prod/root/env

on() { ssh -t "$@"; }
wait_until() { for _ in {1..600}; do "$@" && return; sleep 0.2; done; return 1; }
# The files and the processes of all hosts.
hosts_state() { find hosts/*/etc/etcd-rs hosts/*/units/*.pid -type f -exec sha256sum {} + | sort; }
# The hosts whose members were restarted since the last call, in that order.
restarted() { sed -n 's/ restart etcd-rs$//p' orders | xargs; : >orders; }
all_run_with() { # VARIABLE=VALUE
    local pid
    for pid in hosts/*/units/etcd-rs.pid; do grep -qxzF "$1" "/proc/$(<"$pid")/environ"; done
}

# Runs the script `install` of a member's directory on a host, which costs much less than a deploy.
install_on() { # ADDRESS DIRECTORY [ARGUMENT]
    rm -rf "hosts/$1/home/member" && cp -rL "$2" "hosts/$1/home/member" && on "$1" "member/install ${3:-}"
}

# Prints a certificate with the key and the names of a member's own.
reissue() { # FILE CA USAGE DAYS
    openssl x509 -in "$1" -x509toreq -key "${1%.crt}.key" |
        openssl x509 -req -CA "prod/authorities/$2.crt" -CAkey "prod/authorities/$2.key" -days "$4" -extfile <(
            openssl x509 -in "$1" -noout -ext subjectAltName | sed -n 's/IP Address/IP/g; s/^  */subjectAltName=/p'
            echo "extendedKeyUsage=$3"
        )
}

fails() { # TEXT COMMAND...
    local output
    if output=$("${@:2}" 2>&1); then return 1; fi
    [[ $output == *$1* ]]
}
refuses() { # TEXT COMMAND...
    local before
    before=$(hosts_state)
    fails "$@"
    [ "$(hosts_state)" = "$before" ]
}

# Kills a command of etcd-rs-utl when the hosts get their Nth order that matches a pattern.
interrupt() { # N PATTERN ARGUMENT...
    # shellcheck disable=SC2016 # The generated script expands these.
    printf '#!/bin/sh\n[ "$(grep -c "%s" %s/orders)" != %s ] || kill -KILL "$(cat %s/run.pid)" || true\n' \
        "$2" "$PWD" "$1" "$PWD" >on-order
    chmod +x on-order
    : >orders
    if bash -c 'echo $$ >run.pid && exec etcd-rs-utl "$@"' bash "${@:3}"; then return 1; fi
    rm on-order
}
