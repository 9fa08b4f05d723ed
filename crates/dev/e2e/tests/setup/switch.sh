# Tests the decisions of `switch-from-etcd` and `switch-to-etcd` for one member of a real etcd, with a --wal-dir.
. "$ROOT/crates/dev/e2e/tests/setup/switch_hosts.sh"
data=$PWD/hosts/h1/data unit=hosts/h1/etc/systemd/system/etcd.service
drop_in=$unit.d/zz-etcd-rs.conf
has_flag() { grep -qe "$1" "/proc/$(<hosts/h1/pid)/cmdline"; }
refuses() { # PATTERN DIRECTION
    local before
    before=$(cat hosts/h1/pid $unit.d/* 2>&1 || true)
    fails "$1" "$2" h1
    [[ $(cat hosts/h1/pid $unit.d/* 2>&1 || true) == "$before" ]]
}

# Regression: two clusters with the default peer URL passed as one.
create 1 --wal-dir="$PWD/hosts/h1/wal" --election-timeout=500
create 2 --election-timeout=500
start 1 2
fails 'switch one cluster at a time' from h1 h2
# Regression: on a host with two members, the error advised an argument that the command does not take.
cp hosts/h2/pid hosts/h1/sees
refuses 'Stop the other members on this host' from
halt 2
says 'dry run' from --dry-run h1

# A host is the same under another name. A name that is repeated does no harm.
ln -s h1 hosts/alias
fails 'names the same host' from h1 alias
switch from --dry-run h1 h1
rm hosts/alias
echo 100000000 >hosts/h1/memory
refuses 'PROBLEM .*memory' from
echo 300000000 >hosts/h1/memory

# The check must see the flags of the next start.
sed -i 's/$/ --max-txn-ops=77/' $unit
refuses 'PROBLEM .*--max-txn-ops has changed' from
halt 1
refuses 'etcd does not run' from
# A disabled unit may have another store than the site's, so only a running member shows that it is the right one.
says 'dry run' to --dry-run h1
touch hosts/h1/disabled
refuses 'no unit etcd.service is enabled' to
start 1
says 'dry run' from --dry-run h1
rm hosts/h1/disabled

# If etcd-rs has never run, etcd keeps its files, and needs no restore tool.
ctl 1 put a old
members=$(ctl 1 member list)
touch broken
fails 'switch-to-etcd h1' from h1
mv bin/etcdutl .
switch to h1
mv etcdutl bin/
rm broken
[[ $(ctl 1 member list) == "$members" && -z $(ls $unit.d) ]]
says 'already run etcd,' to h1

switch from h1
runs etcd-rs 1
[[ $(ctl 1 member list) == "$members" ]]
has 1 a old
# An interrupted conversion has left its directory.
mkdir "$data/member.converting"
says 'already run etcd-rs' from h1
rmdir "$data/member.converting"
# Status 0 means that the member serves.
halt 1
switch from h1
has 1 a old

# The command must not choose between two switched units. Other drop-ins do not count.
other=${unit%/*}/a.service.d
install -D $drop_in "$other/zz-etcd-rs.conf"
refuses 'several units have zz-etcd-rs.conf' to
mv "$other"/{zz-etcd-rs,site}.conf
says 'dry run' to --dry-run h1

# Regression: the rollback missed etcd's binary only after the stop.
mv bin/etcd .
refuses 'bin/etcd is not etcd' to
mv etcd bin/
mv bin/etcdutl .
refuses 'a rollback needs the etcdutl' to
mv etcdutl bin/
sed -i 's|/etcd |/etcd-rs |' $unit
refuses 'would not start etcd' to
sed -i 's|/etcd-rs |/etcd |; s|/data |/other |' $unit
refuses 'etcd would get another --data-dir' to
sed -i 's|/other |/data |' $unit

# Regression: a rollback did not finish, the site added flags to the unit, and the next switch dropped them.
echo '[[ $* != *--step=release* ]] || exit 1' >hosts/h1/fault
fails 'Repeat the command' to h1
rm hosts/h1/fault
sed -i s/ops=77/ops=78/ $unit
refuses 'still overrides it' from
switch to h1
switch from h1
has_flag max-txn-ops=78

# Regression: etcd got a flag that it rejects, and nothing served.
sed -i '$s/$/ --console/' $drop_in
refuses 'etcd rejects --console' to
sed -i 's/--console/--max-request-bytes=88888/' $drop_in
echo Environment=ETCD_QUOTA_BACKEND_BYTES=4GiB >>$unit
refuses 'etcd rejects --quota-backend-bytes' to
sed -i s/=4GiB/=1/ $unit
says '^ADVICE .*above its quota' to --dry-run h1
sed -i 's/=ETCD_QUOTA.*/=ETCD_MEMORY_LIMIT_BYTES=much/' $unit
refuses 'rejects the settings' to
sed -i 's/=ETCD_MEMORY.*/=ETCD_FORCE_NEW_CLUSTER=true/' $unit
refuses 'splits the cluster' to
sed -i /^Environment/d $unit

# Regression: the rollback of a stopped member deleted the writes of a switch that was finished by hand.
sed -i /ETCD_TAKEOVER/d $drop_in
ctl 1 put a new
ctl 1 snapshot save night.db
halt 1
says 'keeps its flags in zz-etcd-flags.conf' to h1
if grep ^ADVICE output; then exit 1; fi
runs etcd 1
has_flag max-request-bytes=88888
has 1 a new

# Regression: after a restore, the rollback took the member for one that had never run, and served etcd's old data.
switch from h1
has_flag max-request-bytes=88888
ctl 1 put a later
halt 1
mv "$data/member" damaged
mv hosts/h1/wal damaged/wal-dir
refuses 'has no data' to
etcd-rs-utl snapshot restore night.db --data-dir=restored --initial-{advertise-peer-urls=,cluster=default=}http://127.0.0.11:2380
mv restored/member "$data/"
switch to h1
has 1 a new

# Regression: the rollback converted the directory of the switch, although the unit had another one. This one is small.
switch from h1
ctl 1 put a latest
mkdir moved
mount -t tmpfs -o size=100m tmpfs moved
etcd-rs-utl snapshot restore night.db --data-dir=moved/data --initial-{advertise-peer-urls=,cluster=default=}http://127.0.0.11:2380
sed -i "s|$PWD/hosts/h1/|$PWD/moved/|g" $drop_in
refuses 'the member runs on .*/h1/data, but its next start gets .*/moved/data' to
halt 1
says "^ADVICE .*the data's disk has" to --dry-run h1
mount -o remount,size=1g moved
switch to h1
has 1 a new
[ -e hosts/h1/active/app.service ]

# Regression: a store at its quota rolled back to an etcd that refused all writes.
switch from h1
echo Environment=ETCD_QUOTA_BACKEND_BYTES=1 >>$unit
halt 1
start 1
if ctl 1 put a full; then exit 1; fi
fails 'no room in its quota' to h1
sed -i /^Environment=ETCD_QUOTA/d $unit
switch to h1
runs etcd 1
ctl 1 put a back
[ ! -e moved/data/member/previous ]

# Regression: the switch refused a full etcd, although the data fits afterwards.
echo Environment=ETCD_QUOTA_BACKEND_BYTES=1 >>$unit
halt 1
start 1
if ctl 1 put a full; then exit 1; fi
sed -i /^Environment=ETCD_QUOTA/d $unit
halt 1
start 1
says '^ADVICE .*NOSPACE' from h1
ctl 1 put a fits
switch to h1

# The question names each change for clients, and nothing restarts without an answer.
ctl 1 user add root:secret
says 'dry run' from --dry-run h1
if grep 'You also accept' output; then exit 1; fi
ctl 1 put __etcd_v2/left ''
echo Environment=ETCD_ENABLE_V2=true >>$unit
halt 1
start 1
ctl 1 auth enable
wait_until says 'You also accept this: a rollback has left' from --dry-run h1
if ctl 1 member list; then wait_until says 'You also accept this: .*Patroni' from --dry-run h1; elif grep Patroni output; then exit 1; fi
process=$(<hosts/h1/pid)
[[ $(etcd-rs-utl switch-from-etcd h1 </dev/null 2>&1) == *'You also accept'*'add --yes'* && $(<hosts/h1/pid) == "$process" ]]
switch from h1
runs etcd-rs 1
halt 1

# This member accepts none of its own certificates. Without --cert, the command could not see whether the member is back.
for role in server client; do "$ROOT/contrib/make-certs" $role 127.0.0.13; done
create 3 --election-timeout=500 --{cert-file="$PWD"/server/etcd.crt,key-file="$PWD"/server/etcd.key} \
    --client-cert-auth --trusted-ca-file="$PWD/client/ca.crt"
sed -i 's|client-urls=http:|client-urls=https:|g' hosts/h3/etc/systemd/system/etcd.service
ETCDCTL_CACERT=server/ca.crt ETCDCTL_CERT=client/etcd.crt ETCDCTL_KEY=client/etcd.key start 3
certificate=(--cert="$PWD/client/etcd.crt" --key="$PWD/client/etcd.key")
process=$(<hosts/h3/pid)
fails 'with --cert and --key' from h3
[[ $(<hosts/h3/pid) == "$process" && ! -e hosts/h3/etc/systemd/system/etcd.service.d ]]
switch from "${certificate[@]}" h3
process=$(<hosts/h3/pid)
fails 'with --cert and --key' to h3
[[ $(<hosts/h3/pid) == "$process" ]]
runs etcd-rs 3
says 'dry run' to --dry-run "${certificate[@]}" h3
halt 3
