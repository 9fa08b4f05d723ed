# Tests `switch-to-etcd` after the site has restored snapshots and edited the unit. The member has a --wal-dir.
. "$ROOT/crates/dev/e2e/tests/setup/switch_hosts.sh"
data=$PWD/hosts/h1/data unit=hosts/h1/etc/systemd/system/etcd.service
drop_in=$unit.d/zz-etcd-rs.conf
set_phase() { sed -i -E "s/\"phase\":\"[A-Za-z]+\"/\"phase\":\"$1\"/" hosts/h1/etc/etcd-rs/.switch; }
has_flag() { grep -qe "$1" "/proc/$(<hosts/h1/pid)/cmdline"; }
refuses() { # PATTERN
    local process
    process=$(<hosts/h1/pid)
    fails "$1" to h1
    [[ $(<hosts/h1/pid) == "$process" && ! -e $unit.d/zz-etcd-rs-block.conf ]]
    runs etcd-rs 1
}

create 2 --wal-dir="$PWD/hosts/h2/data-wal" --election-timeout=500
start 2
fails 'MANUAL .*--wal-dir is outside' from h2
halt 2
create 1 --wal-dir="$data/wal" --election-timeout=500
start 1
ctl 1 put a old
members=$(ctl 1 member list)

# The source must reach each committed revision. After a failure, the member runs again.
echo '[[ $* != *--data-dir=* ]] || { echo "{\"revision\":1}"; exit; }' >hosts/h1/fault
fails 'its data ends with revision 1' from h1
rm hosts/h1/fault
wait_until has 1 a old

# etcd gets its own log back, before and after the release.
for phase in Blocked Released; do
    touch broken
    fails 'etcd-rs has ended' from h1
    rm broken
    [ ! -e "$data/wal" ]
    set_phase $phase
    switch to h1
    [[ $(ctl 1 member list) == "$members" && $(ls "$data/wal") == *.wal* ]]
    has 1 a old
done

# Regression: after a restore, the rollback took the member for one that had never run, and served etcd's old data.
switch from h1
ctl 1 put a restored
ctl 1 snapshot save night.db
halt 1
mv "$data/member" damaged
etcd-rs-utl snapshot restore night.db --data-dir=restored --initial-{advertise-peer-urls=,cluster=default=}http://127.0.0.11:2380
mv restored/member "$data/"
set_phase Released
switch to h1
has 1 a restored

# The unit's own command counts again after the rollback, so it must name the member's directory.
switch from h1
ctl 1 put a new
sed -i 's|/data |/other |' $unit
refuses 'but etcd would get .*/other with the log'
sed -i 's|/other |/data/ --max-txn-ops=77 |' $unit
sed -i 's|/etcd |/etcd-rs |' $unit
refuses 'would not start etcd'
sed -i 's|/etcd-rs |/etcd |' $unit
mv bin/etcdutl .
refuses 'the rollback needs the etcdutl'
mv etcdutl bin/
switch to h1 2>warnings
if grep ^Warning warnings; then exit 1; fi
has_flag max-txn-ops=77
has 1 a new

# Regression: etcd got a flag that it rejects, and nothing served.
switch from h1
sed -i '$s/$/ --console/' $drop_in
refuses 'etcd rejects .*-console'
sed -i 's/--console/--max-request-bytes=88888/' $drop_in
echo Environment=ETCD_QUOTA_BACKEND_BYTES=4GiB >>$unit
refuses 'etcd rejects .*4GiB'
sed -i s/=4GiB/=100/ $unit
says '^Warning: .*above its quota' to --dry-run h1
sed -i /^Environment/d $unit

# Regression: the rollback converted the directory of the switch, although the unit had another one. This one is small.
mkdir moved
mount -t tmpfs -o size=190m tmpfs moved
bin/etcdutl snapshot restore night.db --data-dir=moved/data --wal-dir=moved/data/wal \
    --initial-{advertise-peer-urls=,cluster=default=}http://127.0.0.11:2380
sed -i "s|$data|$PWD/moved/data|g" $drop_in
refuses 'the member runs on .*/h1/data, but its next start gets .*/moved/data'
halt 1
says "^Warning: .*the data's disk has" to --dry-run h1
mount -o remount,size=1g moved
switch to h1
has_flag max-request-bytes=88888
has 1 a restored
halt 1
