# Stands for the hosts of production.md, in a shell with its own user, mount and network namespaces. Each host has its
# own /etc, /run, /var/lib and /var/cache, and the programs in hosts/ in place of systemd, sudo and runuser.

export HOSTS_DIRECTORY=$PWD/hosts TEST_SHELL=$$ PATH=$ROOT/crates/dev/e2e/tests/setup/workstation:$PATH

create_host() { # ADDRESS
    local host=hosts/$1
    mkdir -p "$host"/{etc/etcd-rs,etc/ssl/certs,lib/etcd-rs,cache/etcd-rs-backup,home,run,units}
    echo 'etcd-rs:x:0:0::/:/bin/false' >"$host/etc/passwd"
    echo 'etcd-rs:x:0:' >"$host/etc/group"
    cp /etc/hosts "$host/etc/"
    cp /etc/ssl/certs/ca-certificates.crt "$host/etc/ssl/certs/"
    cp "$ROOT"/contrib/*.env "$host/etc/etcd-rs/"
}

scp() { # [-r] FROM TO, one of which begins with ADDRESS:
    local path paths=()
    for path in "${@: -2}"; do
        if [[ $path == *:* ]]; then paths+=("hosts/${path%%:*}/home/${path#*:}"); else paths+=("$path"); fi
    done
    cp -rL "${paths[@]}"
}

stop_hosts() {
    local host
    for host in hosts/*; do ssh -t "${host#hosts/}" 'systemctl stop etcd-rs-backup'; done
    for host in hosts/*; do ssh -t "${host#hosts/}" 'systemctl stop etcd-rs'; done
}
