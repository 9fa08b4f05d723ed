# Tests what `etcd-rs-utl deploy` and `restore` do about a changed secret, and about a second location of the backup.
. "$ROOT/crates/dev/e2e/tests/setup/three_members.sh"

rm -r prod/{b,c} hosts/127.0.0.1{2,3}
etc=hosts/127.0.0.11/etc/etcd-rs
deploy() { etcd-rs-utl deploy prod --yes 2>&1; }
etcd-rs-utl init prod
. prod/root/env
install_on 127.0.0.11 prod/a --copy
on 127.0.0.11 'systemctl start etcd-rs'
wait_until grep -q 'ready to serve' hosts/127.0.0.11/units/etcd-rs.log
on 127.0.0.11 'systemctl start etcd-rs-backup'
wait_until eval 'etcd-rs-ctl backup list share | grep revisions'

# Regression: a new password deployed without an error, but only the old one worked.
echo "a 'new' \$secret" >prod/root/root-password
refuses 'root has another password*user passwd root --interactive=false <prod/a/root-password' deploy
etcd-rs-ctl user passwd root --interactive=false <prod/a/root-password

# Regression: a new key file made the backup unreadable. A key that the backup does not need may go.
cp prod/root/backup.key used.key
etcd-rs-ctl backup new-key unused.key
cp unused.key prod/root/backup.key
refuses 'lacks a key of that host*append the lines*--overwrite' deploy
cat used.key unused.key >prod/root/backup.key
etcd-rs-utl init prod
install_on 127.0.0.11 prod/a --copy
cp used.key prod/root/backup.key

# An unchanged file only causes a warning, because it may be older than the password.
etcd-rs-ctl user passwd root --interactive=false <<<other
[[ $(deploy) == *verifying*'Warning: root has another password'*'The cluster is serving.' ]]

# Without a quorum the files may be the repair, so the error comes last.
on 127.0.0.11 'systemctl stop etcd-rs'
echo third >prod/root/root-password
fails 'starting the member*Error: root has another password' deploy

# Regression: the backup wrote to another location than the members read, so a restore served an old point.
mkdir larger
echo "BACKUP_LOCATION=$PWD/larger" >>$etc/etcd-rs-backup.env
fails 'have different locations' deploy
refuses 'have different locations' etcd-rs-utl restore prod --yes
