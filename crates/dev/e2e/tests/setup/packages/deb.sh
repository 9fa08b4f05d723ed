# Installs, upgrades and purges the Debian packages. host.sh runs this script.
rm -rf /var/lib/etcd
before=$(traces)
dpkg-deb --field etcd-rs_*.deb Depends | grep ca-certificates

# Small systems leave out documentation.
dpkg --install --path-include='/usr/share/doc/*' etcd-rs_*.deb
bash common_files.sh /usr
test "$(stat -c %U:%G:%a /var/lib/etcd-rs)" = etcd-rs:etcd-rs:700
test -f /usr/lib/systemd/system/etcd-rs-backup.service
# Regression: the package started a member, whose empty store could serve the clients of another cluster.
test -z "$(enabled)$(orders)"
/usr/bin/systemctl --root=/ enable etcd-rs
start
etcd-rs-ctl put color green
stop

# An upgrade keeps the settings and the data.
echo 'ETCD_SNAPSHOT_COUNT=5000' >>/etc/etcd-rs/etcd-rs.env
dpkg --install etcd-rs_*.deb
test "$(enabled)" = etcd-rs.service
test "$(orders)" = $'restart etcd-rs.service\ntry-restart etcd-rs-backup.service'
tail -n 1 /etc/etcd-rs/etcd-rs.env | grep SNAPSHOT
start
test "$(etcd-rs-ctl get --print-value-only color)" = green

# The names of etcd.
dpkg --install etcd-rs-as-etcd_*.deb
test "$(etcdctl get --print-value-only color)" = green
etcd --version | grep 'etcd-rs Version'
etcdutl version
stop

# Regression: the removal did not say that a switched member needs the binary.
prerm=/var/lib/dpkg/info/etcd-rs.prerm
test -z "$($prerm remove 2>&1)"
orders
install -D /dev/null /etc/systemd/system/store.service.d/zz-etcd-rs.conf
test -z "$($prerm upgrade 2>&1)"
dpkg --remove etcd-rs-as-etcd etcd-rs 2>warning
grep '^Warning: store.service runs the binary' warning
rm -r /etc/systemd/system/store.service.d
test "$(orders)" = 'stop etcd-rs-backup.service etcd-rs.service'
test -d /var/lib/etcd-rs/node1

# Regression: the next system user got the id of the purged one, and could read the keys.
echo secret | install -m 640 -g etcd-rs /dev/stdin /etc/etcd-rs/backup.key
dpkg --purge etcd-rs-as-etcd etcd-rs
useradd --system --user-group next
test "$(stat -c %U:%G:%a /etc/etcd-rs/backup.key)" = root:etcd-rs:640
rm /etc/etcd-rs/backup.key
rmdir /etc/etcd-rs

# Regression: the purge deleted the store.
test -d /var/lib/etcd-rs/node1/member/state
rm -r /var/lib/etcd-rs
test "$(traces)" = "$before"
