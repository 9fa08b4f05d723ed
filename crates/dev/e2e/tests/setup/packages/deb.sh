# Installs, upgrades and purges the Debian packages of the directory $1 in a root directory that is thrown away.
# It consists of the host's files and a layer in memory. The caller gives this script mounts, a network and processes
# of its own.
set -eux

mkdir memory
mount -t tmpfs tmpfs memory
mkdir memory/upper memory/work memory/root memory/packages
cp "$1"/*.deb memory/packages
cd memory
mount -t overlay overlay -o lowerdir=/,upperdir=upper,workdir=work root
mount --rbind /dev root/dev
mount -t proc proc root/proc
mount -t tmpfs tmpfs root/run
mount --bind packages root/mnt
ip link set lo up

cat >root/tmp/steps <<'END'
set -eux
cd /mnt

# Every file that mentions the package, and its user.
traces() {
    find /etc /usr/bin /usr/lib/systemd /usr/share /var/lib -xdev -path /var/lib/dpkg -prune -o -name '*etcd*' -print
    getent passwd etcd-rs || true
}
# What the service manager does with the unit.
start() {
    grep -qx 'EnvironmentFile=/etc/etcd-rs/etcd-rs.env' /usr/lib/systemd/system/etcd-rs.service
    (
        set -a
        . /etc/etcd-rs/etcd-rs.env
        cd /var/lib/etcd-rs
        exec setpriv --reuid etcd-rs --regid etcd-rs --clear-groups /usr/bin/etcd-rs
    ) >>/tmp/log 2>&1 &
    until etcd-rs-ctl endpoint health; do kill -0 $!; done
}
stop() {
    kill $!
    wait $! || true
}

dpkg --purge etcd-server etcd-client
before=$(traces)

dpkg --install etcd-rs_*.deb
test "$(stat -c %U:%G:%a /var/lib/etcd-rs)" = etcd-rs:etcd-rs:700
start
etcd-rs-ctl put color green
stop

# An upgrade keeps the settings and the data.
echo 'ETCD_SNAPSHOT_COUNT=5000' >>/etc/etcd-rs/etcd-rs.env
dpkg --install etcd-rs_*.deb
tail -n 1 /etc/etcd-rs/etcd-rs.env | grep SNAPSHOT
start
test "$(etcd-rs-ctl get --print-value-only color)" = green

# The names of etcd.
dpkg --install etcd-rs-as-etcd_*.deb
test "$(etcdctl get --print-value-only color)" = green
etcd --version | grep 'etcd-rs Version'
etcdutl version
stop

dpkg --remove etcd-rs-as-etcd etcd-rs
test -d /var/lib/etcd-rs/node1
dpkg --purge etcd-rs-as-etcd etcd-rs
test "$(traces)" = "$before"
END
unset ETCD_REAL ETCD_RS_BIN
chroot root /usr/bin/env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin bash /tmp/steps
