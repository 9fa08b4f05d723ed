# Installs, upgrades and removes the RPM package. host.sh runs this script.
# The host's files are in no database of RPM, so dependencies cannot be checked.
rpm() { command rpm --dbpath /mnt/database "$@"; }

rpm --checksig etcd-rs-*.rpm
rpm --query --requires --package etcd-rs-*.rpm | grep -x ca-certificates
rpm --install --nodeps etcd-rs-*.rpm
rpm --verify --nodeps etcd-rs
bash common_files.sh /usr
test "$(stat -c %U:%G:%a /var/lib/etcd-rs)" = etcd-rs:etcd-rs:700
test -z "$(enabled)$(orders)"
start
etcd-rs-ctl put color green
stop

# An upgrade keeps the settings and the data.
echo 'ETCD_SNAPSHOT_COUNT=5000' >>/etc/etcd-rs/etcd-rs.env
rpm --reinstall --nodeps etcd-rs-*.rpm
test "$(orders)" = 'try-restart etcd-rs.service etcd-rs-backup.service'
tail -n 1 /etc/etcd-rs/etcd-rs.env | grep SNAPSHOT
start
test "$(etcd-rs-ctl get --print-value-only color)" = green
stop

install -D /dev/null /etc/systemd/system/store.service.d/zz-etcd-rs.conf
rpm --erase etcd-rs 2>warning
grep '^Warning: store.service runs the binary' warning
test "$(orders)" = 'disable --now etcd-rs-backup.service etcd-rs.service'
test -z "$(traces | grep '^/usr/.*etcd-rs')"
test -d /var/lib/etcd-rs/node1/member
