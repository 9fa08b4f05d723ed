# Tests the decisions of `switch-from-etcd` and `switch-to-etcd` on a real etcd.
. "$ROOT/crates/dev/e2e/tests/setup/switch_hosts.sh"

# Regression: two clusters with the default peer URL passed as one, and the data of one replaced that of the other.
for number in 4 5; do create $number; done
start 4 5
fails 'switch one cluster at a time' from h4 h5
# Regression: on a host with two members, the error advised an argument that the command does not take.
touch hosts/h4/sees_all
fails 'Stop the other members on this host' from h4
halt 5
switch from --dry-run h4
rm hosts/h4/sees_all

# A host is the same under another name. A name that is repeated does no harm.
ln -s h4 hosts/alias
fails 'names the same host' from h4 alias
switch from --dry-run h4 h4
rm hosts/alias
echo 100000000 >hosts/h4/memory
fails 'PROBLEM .*memory' from h4
echo 300000000 >hosts/h4/memory

# Regression: after a rollback by hand, another switch selected etcd-rs for etcd's data, and converted nothing.
roll_back() {
    rm -r hosts/h4/etc/systemd/system/etcd.service.d hosts/h4/data/member
    cp -a "$(printf '%s\n' hosts/h4/data/member.etcd-2* | tail -n 1)" hosts/h4/data/member
    start 4
}
touch broken
fails 'etcd-rs has ended' from h4
rm broken
roll_back
ctl 4 put a 1
# Regression: the command reported a finished rollback, although the steps by hand had left the unit blocked.
block=hosts/h4/etc/systemd/system/etcd.service.d/zz-etcd-rs-block.conf
install -D /dev/null $block
fails 'still blocks etcd.service' to h4
rm $block
switch to h4 | grep 'already switched to etcd,'
switch from h4
runs etcd-rs 4
has 4 a 1

# Regression: after the site had taken the member out of etcd's unit, the rollback reported success and did nothing.
unit=hosts/h4/etc/systemd/system/etcd.service
mv $unit.d moved
sed -i 's|/data |/unused |' $unit
fails 'etcd-rs runs here' to h4
sed -i 's|/unused |/data |' $unit
mv moved $unit.d

# Regression: etcd's data was copied back before the release, and the rollback replaced it with the older original.
halt 4
sed -i s/'"Done"'/'"Blocked"'/ hosts/h4/etc/etcd-rs/.switch
roll_back
ctl 4 put a 2
switch to h4
halt 4
start 4
has 4 a 2
halt 4

create_cluster
start 1 2 3
# A file of the converted data needs several downloads.
for key in {1..12}; do head -c 750000 /dev/urandom | base64 -w0 | ctl 1 put "large/$key"; done
contents() { ctl "$1" get large/ --prefix | cksum; }
members=$(ctl 1 member list) large=$(contents 1)
fails 'missing: m3=' from h1 h2

# If etcd-rs has never run, etcd gets its own files back, which needs no space and no restore tool.
inode=$(stat -c %i hosts/h1/data/member/snap/db)
touch broken
fails 'switch-to-etcd h1 h2 h3' from h1 h2 h3
rm broken
mv bin/etcdutl .
says 'unless etcd-rs has never run, the rollback needs' to h1 h2 h3
mv etcdutl bin/
runs etcd 1 2 3
[[ $(ctl 1 member list) == "$members" && $(stat -c %i:%h hosts/h1/data/member/snap/db) == "$inode:1" ]]

ctl 1 put a 3
switch from h1 h2 h3
runs etcd-rs 1 2 3
for number in 1 2 3; do [[ $(contents $number) == "$large" && $(ctl $number member list) == "$members" ]]; done
has 2 a 3

# The first member lacks the last write. A repeated switch does not start it.
halt 1
wait_until ctl 2 put a 4
switch from h1 h2 h3 | grep 'already switched to etcd-rs'
has_ended 1

# Regression: the rollback missed etcd's binary only after the stop.
mv bin/etcd .
fails 'the rollback needs .*/bin/etcd;' to h1 h2 h3
mv etcd bin/
has 2 a 4

# Regression: the rollback started a dependent unit that the operator had stopped since the switch.
rm hosts/h2/active/app.service
switch to h1 h2 h3 2>warnings
if grep ^Warning warnings; then exit 1; fi
has 1 a 4
runs etcd 1 2 3
for number in 1 2 3; do [[ $(contents $number) == "$large" ]]; done
[ ! -e hosts/h2/active/app.service ]
halt 1 2 3
