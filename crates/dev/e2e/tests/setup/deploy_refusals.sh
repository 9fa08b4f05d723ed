# Tests when `etcd-rs-utl deploy` refuses, asks or fails.
. "$ROOT/crates/dev/e2e/tests/setup/three_members.sh"

deploy() { etcd-rs-utl deploy prod "$@"; }
cp -r prod stale
etcd-rs-utl init prod --renew
deploy
restarted

# A stale copy undoes nothing without a confirmation, by either way. A current copy needs none.
refuses 'would undo them*--overwrite' etcd-rs-utl deploy stale --yes
scp -r stale/b 127.0.0.12:
refuses 'from a newer copy' on 127.0.0.12 b/install
cp -r prod current
sed -i 's/200ms/300ms/' current/backup.env
etcd-rs-utl deploy current
[ "$(grep restart orders)" = '127.0.0.11 restart etcd-rs-backup' ]
refuses 'would undo them' deploy b
deploy --overwrite

# Another cluster, a host's own edit, a host that is down and a request that waits all stop the run before a change.
etcd-rs-utl init staging a=127.0.0.11
refuses 'set up for another member' etcd-rs-utl deploy staging
settings=hosts/127.0.0.13/etc/etcd-rs/etcd-rs.env
cp $settings unedited
echo ETCD_RESTORE_REQUEST=1@empty >>$settings
refuses 'has the restore request 1@empty' deploy
echo ETCD_MAX_TXN_OPS=300 >>prod/cluster.env
refuses 'was edited on this host' deploy
cp unedited $settings
cp prod/cluster.env unedited
echo ETCD_FORCE_NEW_CLUSTER=true >>prod/cluster.env
refuses 'would split the cluster' deploy
cp unedited prod/cluster.env
echo ETCD_DATA_DIR=/var/lib/etcd-rs/moved >>prod/b/etcd-rs.env
deploy --dry-run
mv hosts/127.0.0.13 away
fails 'No route to host*name the others: a b' deploy
mv away hosts/127.0.0.13

# A second run waits for the lock. The first one keeps it only as long as its connection lasts.
mkfifo held
on 127.0.0.12 'flock /run/etcd-rs-deploy/lock cat' <held &
exec 7>held
wait_until eval '! flock -n hosts/127.0.0.12/run/etcd-rs-deploy/lock true'
echo ETCD_RESTORE_REQUEST=1@empty >>prod/cluster.env
: >orders
# A cluster without a quorum can be repaired, but no member may then leave its data. The request stays in the directory.
for address in 127.0.0.11 127.0.0.13; do on $address 'systemctl stop etcd-rs' 7>&-; done
deploy >second 2>&1 7>&- &
wait_until grep 'Waiting for b' second
exec 7>&-
if wait $!; then exit 1; fi
grep 'b: the member would start empty' second
sed -i /moved/d prod/b/etcd-rs.env
deploy >second 2>&1
all_run_with ETCD_MAX_TXN_OPS=300
grep 'leaves out ETCD_RESTORE_REQUEST' second
if grep RESTORE_REQUEST= hosts/*/etc/etcd-rs/etcd-rs.env; then exit 1; fi
sed -i /RESTORE_REQUEST/d prod/cluster.env

# Two members pause their writes for a restart, so the user must agree. A shorter list needs no restart. A typo shows.
etcd-rs-ctl member remove "$(etcd-rs-ctl member list | grep ', c,' | cut -d, -f1)"
mv prod/c removed
restarted
[[ $(deploy 2>&1) == *'c at 127.0.0.13 has left prod'*'a backup there'*'The cluster is serving.' ]]
[ -z "$(restarted)" ]
echo ETCD_MAX_TXN_OPPS=400 >>prod/cluster.env
refuses 'writes will pause*--yes' deploy
output=$(deploy --yes 2>&1)
[[ $output == *'b ignores ETCD_MAX_TXN_OPPS'*'The cluster is serving.' && $output != *'has left'* ]]

# A backup that cannot run or cannot be checked is an error.
echo 'BACKUP_FLAGS=--unknown' >>prod/backup.env
fails 'the backup has ended*unknown' deploy
mv hosts/127.0.0.11 away
fails 'a, which runs the backup, is unreachable' deploy b
mv away hosts/127.0.0.11
