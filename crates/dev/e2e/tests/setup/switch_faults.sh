# Tests both directions of the switch with members that have diverged, and with hosts that are lost or new.
. "$ROOT/crates/dev/e2e/tests/setup/switch_hosts.sh"
drop_ins() { echo "hosts/h$1/etc/systemd/system/etcd.service.d"; }
restore() { # TOOL NUMBER CLUSTER
    mv "hosts/h$2/data" "$(mktemp -d replaced.XXXXXX)"
    "$1" snapshot restore night.db --data-dir="hosts/h$2/data" --name="m$2" --initial-cluster="$3" \
        --initial-advertise-peer-urls="http://127.0.0.1$2:2380"
}
# Changes a value in a stopped etcd's database, which has no checksums for values.
change() { # NUMBER OLD NEW
    wait_until grep -q "$2" "hosts/h$1/data/member/snap/db"
    halt "$1"
    LC_ALL=C sed -i "s/$2/$3/g" "hosts/h$1/data/member/snap/db"
    start "$1"
}
# Kills a switch to etcd-rs after all members have stopped.
interrupt() { # HOST...
    # shellcheck disable=SC2016 # The host's shell expands the variables.
    echo '[[ $* != *--whole-log* ]] || kill -KILL "$(<"$HOST/../../run.pid")"' >hosts/h1/fault
    etcd-rs-utl switch-from-etcd --yes "$@" &
    echo $! >run.pid
    if wait $!; then return 1; fi
    rm hosts/h1/fault
}
create_cluster
start 1 2 3
ctl 1 put a healthy

change 2 healthy damaged
change 3 healthy spoiled
fails 'no majority of the members agrees' from h1 h2 h3
for number in 1 2 3; do wait_until ctl $number get a; done
runs etcd 1 2 3
change 2 damaged healthy

# Regression: a host that was lost during a switch left the majority blocked.
interrupt h1 h2 h3
fails 'A lost host' to h1 h2 h9
fails 'missing: m2=' to h1
fails 'switch-to-etcd h1 h2$' from h1 h2
says 'may stay blocked .*m3=' to h1 h2
has 1 a healthy
has_ended 3
switch to h1 h2 h3
runs etcd 1 2 3

# Regression: the data of a diverged member replaced that of the majority.
says '^Warning: h3 is outvoted' from h1 h2 h3
has 3 a healthy

# Regression: a member of another cluster passed for the voter with its name, and got this cluster's data.
create 5 --name=m3 --election-timeout=500
start 5
fails 'h5: its member is no voter' to h1 h2 h5
halt 5

# A new host joins by the steps of migration.md.
halt 3
fails 'missing: m3=' to h1 h2
wait_until ctl 1 member remove "$(ctl 1 member list | grep ', m3,' | cut -d, -f1)"
wait_until ctl 1 member add m4 --peer-urls=http://127.0.0.14:2380
cluster=m1=http://127.0.0.11:2380,m2=http://127.0.0.12:2380,m4=http://127.0.0.14:2380
create 4 --name=m4 --initial-cluster=$cluster --initial-cluster-state=existing --initial-advertise-peer-urls=http://127.0.0.14:2380
fails 'After the switch' from h1 h2 h4
mkdir "$(drop_ins 4)"
printf '[Service]\nExecStart=\n%s\n' "$(sed "s|=[^ ]*|=$(type -P etcd-rs)|" hosts/h4/etc/systemd/system/etcd.service)" \
    >"$(drop_ins 4)/zz-etcd-rs.conf"
start 4
says 'already switched' from h1 h2 h4
fails 'h3: its member is no voter' to h1 h2 h3 h4

# The longest log is from before a restore. It counts for nothing, but it also makes no majority with a restored one.
ctl 1 snapshot save night.db
ctl 4 put a later
halt 1 2 4
restore etcd-rs-utl 1 $cluster
mv hosts/h2/data lost
fails 'no majority .*different lives' to h1 h2 h4
for number in 1 2 4; do
    has_ended $number
    [ ! -e "$(drop_ins $number)/zz-etcd-rs-block.conf" ]
done
restore etcd-rs-utl 2 $cluster
says '^Warning: h4 is outvoted.*different lives' to h1 h2 h4
runs etcd 1 2 4
has 4 a healthy

# Regression: a member without data made the rollback fail after the stop.
switch from h1 h2 h4
ctl 1 put a last
halt 2
rm -r hosts/h2/data
says '^Warning: h2: .*has no data' to h1 h2 h4
has 2 a last

# Without a majority of the hosts, the steps of migration.md bring one member back.
interrupt h1 h2 h4
rm "$(drop_ins 1)/zz-etcd-rs-block.conf"
restore bin/etcdutl 1 m1=http://127.0.0.11:2380
start 1
switch from --dry-run h1
has 1 a healthy
halt 1
