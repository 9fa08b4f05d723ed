# Tests what the script `install` does about restore requests and the backup's share, with a cluster of one member.
set -eux
ip link set lo up
. "$ROOT/crates/dev/e2e/tests/setup/hosts.sh"
trap stop_hosts EXIT
export ETCDCTL_DIAL_TIMEOUT=1m ETCDCTL_COMMAND_TIMEOUT=1m

etc=hosts/one/etc/etcd-rs log=hosts/one/units/etcd-rs.log
deploy() { scp -r prod/node1 one: && ssh -t one node1/install; }
process() { cat hosts/one/units/etcd-rs.pid; }
wait_until() { for _ in {1..600}; do "$@" && return; sleep 0.2; done; return 1; }
serves() { wait_until grep -q 'ready to serve' $log && [ "$(etcd-rs-ctl get color --print-value-only)" = "$1" ]; }
waits() { wait_until grep -q 'cannot list the backup.*mount it' $log && ! grep 'ready to serve' $log; }
is_saved() { etcd-rs-ctl backup list mnt | grep -q " to $1  "; }
unmount() { ssh -t one 'systemctl stop etcd-rs-backup' && mv mnt share && mkdir mnt; }
remount() { ssh -t one 'systemctl stop etcd-rs-backup' && rm -r mnt && mv share mnt; }
# The backup of a real host may not write into the bare mount point.
deploy_member() {
    mv prod/node1/etcd-rs-backup.env . && rm -rf hosts/one/home/node1 && deploy && mv etcd-rs-backup.env prod/node1
}

# The workstation lacks the directory, so the first installation creates it.
create_host one
etcd-rs-utl init prod node1=127.0.0.2 --backup "$PWD/mnt" | grep 'cannot write to'
sed -i 's/--retention=7d/--interval=200ms/' prod/node1/etcd-rs-backup.env
deploy
. prod/root/env
serves ''
etcd-rs-ctl put color blue
wait_until is_saved 2
etcd-rs-ctl put color red

# Regression: a new request waited for the next reboot. A used one restarts nothing.
echo ETCD_RESTORE_REQUEST=1@to-revision=2 >>prod/node1/etcd-rs.env
deploy | grep 'Restarting node1'
serves blue
restored=$(process)
echo ETCD_MAX_TXN_OPS=256 >>prod/node1/etcd-rs.env
deploy

# A request that was already waiting on the host is an error, and does not run. Its removal needs no restart.
cp prod/node1/etcd-rs.env unarmed
echo ETCD_RESTORE_REQUEST=2@empty | tee -a prod/node1/etcd-rs.env $etc/etcd-rs.env
if output=$(deploy 2>&1); then exit 1; fi
[[ $output == *'has not read the restore request 2@empty'* ]]
cp unarmed prod/node1/etcd-rs.env
deploy
[ "$(process)" = "$restored" ]

# Regression: without the share, a member that had lost its data served an empty store. One with data needs no share.
unmount
ssh -t one 'systemctl restart etcd-rs'
serves blue
sed -i /ETCD_RESTORE_REQUEST/d prod/node1/etcd-rs.env
ssh -t one 'systemctl stop etcd-rs; rm -r /var/lib/etcd-rs/cluster'
deploy_member
waits

# A new host waits, too, once `init` has seen the backup. The backup's own files prove a share that has lost its mark.
remount
rmdir mnt/.mounted
etcd-rs-utl init prod
rmdir mnt/.mounted
unmount
etcd-rs-utl init prod
ssh -t one 'systemctl stop etcd-rs'
rm -r hosts/one
create_host one
deploy_member 2>&1 | grep "Mount the backup's share"
waits
remount
echo ETCD_RESTORE_REQUEST=2@to-revision=2 >>prod/node1/etcd-rs.env
deploy
serves blue
