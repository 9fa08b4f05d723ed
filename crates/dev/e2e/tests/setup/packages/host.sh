# Runs a script of this directory in a root directory that is thrown away: host.sh PACKAGES ETCD SCRIPT
# The root consists of the host's files and a layer in memory. The caller gives this script mounts, a network and
# processes of its own.
set -eux

mkdir memory
mount -t tmpfs tmpfs memory
cd memory
mkdir upper work root
mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root
mount --rbind /dev root/dev
mount -t proc proc root/proc
mount -t tmpfs tmpfs root/run
mount -t tmpfs tmpfs root/mnt
cp "$1"/*.deb "$1"/*.rpm "$2/etcd" "$(dirname "$0")"/*.sh root/mnt
ip link set lo up

# The packages see a running systemd, which only records their orders. Enabling a unit needs no running systemd.
mkdir -p root/run/systemd/system
cat >root/usr/sbin/systemctl <<'END'
#!/bin/sh
case $* in *preset*) exec /usr/bin/systemctl "$@" ;; esac
echo "$*" >>/mnt/orders
END
chmod +x root/usr/sbin/systemctl
ln -s systemctl root/usr/sbin/deb-systemd-invoke

cat >root/mnt/functions <<'END'
set -eux
cd /mnt

# Every file that mentions the package.
traces() {
    find /etc /usr/bin /usr/lib/systemd /usr/share /var/lib -xdev -path /var/lib/dpkg -prune -o -name '*etcd*' -print
}
# Prints the orders that have started or stopped a service since the last call.
orders() {
    grep -E '^(start|restart|try-restart|stop|disable) .*etcd-rs' orders || true
    : >orders
}
enabled() {
    find /etc/systemd/system -name 'etcd-rs*' -printf '%f\n'
}
# What the service manager does with the unit.
start() {
    grep -qx 'EnvironmentFile=/etc/etcd-rs/etcd-rs.env' /usr/lib/systemd/system/etcd-rs.service
    (
        set -a
        . /etc/etcd-rs/etcd-rs.env
        cd /var/lib/etcd-rs
        exec setpriv --reuid etcd-rs --regid etcd-rs --clear-groups /usr/bin/etcd-rs
    ) >&2 &
    until etcd-rs-ctl endpoint health; do kill -0 $!; done
}
stop() {
    kill $!
    wait $! || true
}
# Triggers would index all manual pages of the host.
dpkg() { command dpkg --no-triggers "$@"; }
export ETCDCTL_COMMAND_TIMEOUT=1m
dpkg --purge etcd-server etcd-client
END
chroot root /usr/bin/env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin bash -c ". /mnt/functions; . ./$3"
