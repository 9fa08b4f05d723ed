# Tests the script `install` of `etcd-rs-utl init` with a cluster of one member.
set -eux
ip link set lo up
. "$ROOT/crates/dev/e2e/tests/setup/hosts.sh"
trap stop_hosts EXIT
export ETCDCTL_DIAL_TIMEOUT=1m ETCDCTL_COMMAND_TIMEOUT=1m

etc=hosts/one/etc/etcd-rs
deploy() { scp -r "$1" one: && ssh -t one "${1##*/}/install"; }
process() { cat hosts/one/units/etcd-rs.pid; }
refuses() { # DIRECTORY REASON
    local before output
    before=$(cat $etc/*; process)
    if output=$(deploy "$1" 2>&1); then return 1; fi
    [[ $output == *"$2"* && $(cat $etc/*; process) == "$before" ]]
}

create_host one
ssh -t one 'systemctl start etcd-rs'
etcd-rs-ctl put color red
etcd-rs-utl init prod node1=127.0.0.2

# A member that someone has set up by hand stays.
echo ETCD_LOG_LEVEL=warn >>$etc/etcd-rs.env
refuses prod/node1 'set up for another member'
sed -i 's/^ETCD_LOG_LEVEL/#&/' $etc/etcd-rs.env

# Regression: a second store took the port of a switched member. The drop-ins that a rollback leaves are no obstacle.
drop_ins=hosts/one/etc/systemd/system/etcd.service.d
mkdir -p $drop_ins
touch $drop_ins/zz-etcd-{rs,flags}.conf
refuses prod/node1 'has switched from etcd'
rm $drop_ins/zz-etcd-rs.conf

# Regression: the package's own member gave way although it held keys. An empty one does, and its files stay.
refuses prod/node1 'holds 1 key,'
ssh -t one 'systemctl stop etcd-rs'
[[ $(deploy prod/node1 2>&1) == *'holds 1 key,'* ]]
ssh -t one 'systemctl start etcd-rs'
etcd-rs-ctl export '' | grep color
etcd-rs-ctl del color
etcd-rs-ctl user add root:secret
etcd-rs-ctl auth enable
refuses prod/node1 'may hold keys'
etcd-rs-ctl --user root:secret auth disable
chmod 755 hosts/one/home/node1
deploy prod/node1
[ -d hosts/one/lib/etcd-rs/node1/member ]
[ "$(stat --format=%a hosts/one/home/node1)" = 750 ]
[ "$(stat --format=%a $etc/{etcd-rs.env,server.key,root-password} | xargs)" = '600 640 640' ]
mv prod moved
. moved/root/env
[ -z "$(etcd-rs-ctl get color)" ]
mv moved prod
. prod/root/env
first=$(process)

# The directory of another cluster, or of another member, does not replace this member.
etcd-rs-utl init staging node1=127.0.0.2
refuses staging/node1 'ETCD_INITIAL_CLUSTER_TOKEN differs'
etcd-rs-utl init prod node2=127.0.0.3
refuses prod/node2 'ETCD_NAME differs'

# Regression: with CR alone as the line end, the host's settings passed for a comment, and were replaced.
cp $etc/etcd-rs.env installed
{ echo '# Ours.' && cat installed; } | tr '\n' '\r' >$etc/etcd-rs.env
refuses staging/node1 'ETCD_INITIAL_CLUSTER_TOKEN differs'
cp installed $etc/etcd-rs.env
cp -r prod/node1 with-cr
tr '\n' '\r' <installed >with-cr/etcd-rs.env
deploy with-cr
cmp installed $etc/etcd-rs.env

# Regression: a comment behind a directory named another, empty directory.
for line in 'ETCD_DATA_DIR="/data" #SSD' 'ETCD_WAL_DIR=/wal ; SSD'; do
    { cat installed && echo "$line"; } >with-cr/etcd-rs.env
    refuses with-cr "the comment behind ${line%%=*} in"
done

# A member that the site already runs beside a switched one still gets its changes.
touch $drop_ins/zz-etcd-rs.conf

# A longer list of members needs no restart. Another setting waits for one.
[ "$(deploy prod/node1)" = 'node1 is serving.' ]
grep node2= $etc/etcd-rs.env
echo ETCD_MAX_TXN_OPS=256 >>prod/node1/etcd-rs.env
deploy prod/node1 | grep 'systemctl restart etcd-rs'

# An edit on the host outlives a renewal, and is in the way of new settings until both sides have it.
echo ETCD_METRICS=extensive >>$etc/etcd-rs.env
etcd-rs-utl init prod --renew
deploy prod/node1
cmp prod/node1/server.crt $etc/server.crt
grep extensive $etc/etcd-rs.env
cp $etc/etcd-rs.env edited
sed -i s/=256/=512/ prod/node1/etcd-rs.env
refuses prod/node1 'was edited on this host'
cp edited prod/node1/etcd-rs.env
deploy prod/node1
[ "$(process)" = "$first" ]

# A member that cannot start is an error, and the corrected directory starts it.
ssh -t one 'systemctl stop etcd-rs'
echo ETCD_MAX_TXN_OPS=many >>prod/node1/etcd-rs.env
# On a busy machine, the member may fail after the script has stopped waiting.
for _ in {1..20}; do output=$(deploy prod/node1 2>&1) || break; done
[[ $output == *many*'node1 has failed'* ]]
cp edited prod/node1/etcd-rs.env
deploy prod/node1
etcd-rs-ctl endpoint health

# A copy that has lost the credentials is an error. A replaced backup key is kept.
etcd-rs-utl init prod --backup s3://bucket/prod
cp -r prod/node1 hosts/one/home/
ln -sf ../root/bucket.env hosts/one/home/node1/
[[ $(ssh -t one node1/install 2>&1) == *'bucket.env is a link'* ]]
rm -r hosts/one/home/node1 prod/*/bucket.env
etcd-rs-utl init prod --backup /var/lib/only-on-the-host
deploy prod/node1
etcd-rs-ctl backup new-key prod/node1/backup.key
deploy prod/node1
cmp prod/root/backup.key $etc/backup.key.~1~

# Regression: a new key file made the backup unreadable.
cp prod/root/backup.key prod/node1/
refuses prod/node1 'lacks a key'
mv $etc/backup.key .
deploy prod/node1
