# Tests what `etcd-rs-utl deploy` and `restore` do about a changed secret, and about a second location of the backup.
. "$ROOT/crates/dev/e2e/tests/setup/three_members.sh"

rm -r prod/{b,c} hosts/127.0.0.1{2,3}
etc=hosts/127.0.0.11/etc/etcd-rs
deploy() { etcd-rs-utl deploy prod --yes "$@" 2>&1; }
set_password() { etcd-rs-ctl user passwd root --interactive=false; }
[[ $(deploy) == *'The cluster is serving.' && $(deploy) != *Warning* ]]
. prod/root/env

# Regression: a new password deployed without an error, but only the old one worked.
echo "a 'new' \$secret" >prod/root/root-password
refuses 'root has another password*user passwd root --interactive=false <prod/a/root-password' deploy
set_password <prod/a/root-password
[[ $(deploy) == *'copy root-password'*'The cluster is serving.' ]]

# Without a quorum the files may be the repair, so the error comes last. An unchanged file only causes a warning.
on 127.0.0.11 'systemctl stop etcd-rs'
echo third >prod/root/root-password
fails 'starting the member*Error: root has another password' deploy
[[ $(deploy) == *'Warning: root has another password'*'The cluster is serving.' ]]
set_password <prod/root/root-password

# Regression: a new key file made the backup unreadable. A key that the backup does not need may go.
cp prod/root/backup.key first.key
etcd-rs-ctl backup new-key unused.key
echo garbage >prod/root/backup.key
refuses 'backup.key: line 1 is not a key' deploy
cp unused.key prod/root/backup.key
refuses 'lacks a key of that host*append the lines*--overwrite' deploy
cat first.key unused.key >prod/root/backup.key
[[ $(deploy) != *verifying* ]]
cp first.key prod/root/backup.key
[[ $(deploy) == *verifying*'The cluster is serving.' ]]

# Regression: the backup wrote to another location than the members read, so a restore served an old point.
mkdir larger
cp $etc/etcd-rs-backup.env unedited
echo "BACKUP_LOCATION=$PWD/larger" >>$etc/etcd-rs-backup.env
fails 'have different locations' deploy
cp unedited $etc/etcd-rs-backup.env
refuses 'have different locations' etcd-rs-utl restore prod --yes

# A new location may begin with a new key, if the user gives up the old points.
mkdir newest
etcd-rs-utl init prod --backup "$PWD/newest"
cp unused.key prod/root/backup.key
refuses 'lacks a key' deploy
deploy --overwrite
etcd-rs-utl restore prod --dry-run
etcd-rs-ctl backup verify share --key-file "$(grep -lFf first.key $etc/backup.key.~* | head -n 1)"
