# Tests both directions of the switch with interruptions, a member that has diverged, and hosts that are lost or new.
. "$ROOT/crates/dev/e2e/tests/setup/switch_hosts.sh"
drop_ins() { echo "hosts/h$1/etc/systemd/system/etcd.service.d"; }
# Changes a value in a stopped etcd's database, which has no checksums for values.
change() { # NUMBER OLD NEW
    wait_until grep -q "$2" "hosts/h$1/data/member/snap/db"
    halt "$1"
    LC_ALL=C sed -i "s/$2/$3/g" "hosts/h$1/data/member/snap/db"
    start "$1"
}
# Kills a switch when it reaches a step on the second host.
interrupt() { # STEP DIRECTION HOST...
    echo "[[ \$* != *--step=$1* ]] || { kill -KILL \$(<$PWD/run.pid); exit 1; }" >hosts/h2/fault
    etcd-rs-utl "switch-$2-etcd" --yes --wait=5m "${@:3}" &
    echo $! >run.pid
    if wait $!; then return 1; fi
    rm hosts/h2/fault
}
# After an unfinished run, the members may convert by themselves. If they begin while the command examines or
# restarts them, it must be repeated.
resume() { # DIRECTION HOST...
    for _ in 1 2 3; do
        switch "$@" 2>errors && return
        cat errors >&2
        grep -q -e 'converted their data meanwhile' -e 'the last attempt was interrupted' errors || return
    done
    switch "$@"
}

create_cluster
start 1 2 3
ctl 1 put a healthy
members=$(ctl 1 member list)
fails 'missing: m3=' from h1 h2

# Regression: a host that was lost during a switch left the majority blocked.
interrupt select from h1 h2 h3
halt 3
wait_until ctl 1 put b 1
fails 'A lost host' to h1 h2 h9
start 3
resume to h1 h2 h3
runs etcd 1 2 3
[[ $(ctl 1 member list) == "$members" ]]

# Regression: the data of a diverged member replaced that of the majority.
change 3 healthy spoiled
fails 'differs (keys)' from h1 h2 h3
for number in 1 2; do wait_until has $number a healthy; done
change 3 spoiled healthy
resume from h1 h2 h3
runs etcd-rs 1 2 3
[[ $(ctl 1 member list) == "$members" ]]

# Regression: a member of another cluster passed for the voter with its name.
create 5 --name=m3 --election-timeout=500
start 5
fails 'h5: its member is not in the cluster' to h1 h2 h5
halt 5

# Regression: a member without data made the rollback fail after the stop.
halt 3
fails 'missing: m3=' to h1 h2
mv hosts/h3/data lost
fails 'has no data' to h1 h2 h3

# A new host joins by the steps of migration.md.
wait_until ctl 1 member remove "$(ctl 1 member list | grep ', m3,' | cut -d, -f1)"
wait_until ctl 1 member add m4 --peer-urls=http://127.0.0.14:2380
cluster=m1=http://127.0.0.11:2380,m2=http://127.0.0.12:2380,m4=http://127.0.0.14:2380
create 4 --name=m4 --initial-cluster=$cluster --initial-cluster-state=existing --initial-advertise-peer-urls=http://127.0.0.14:2380
fails 'After the switch' from h1 h2 h4
mkdir "$(drop_ins 4)"
printf '[Service]\nExecStart=\n%s\n' "$(sed "s|=[^ ]*|=$(type -P etcd-rs)|" hosts/h4/etc/systemd/system/etcd.service)" \
    >"$(drop_ins 4)/zz-etcd-rs.conf"
start 4
wait_until says 'already run etcd-rs' from h1 h2 h4

# A learner would keep the members from agreeing on a rollback, after all have restarted. A finished switch allows one.
wait_until ctl 1 member add m6 --learner --peer-urls=http://127.0.0.16:2380
processes=$(cat hosts/h[124]/pid)
fails 'promote or remove .*127.0.0.16' to h1 h2 h4
[[ $(cat hosts/h[124]/pid) == "$processes" ]]
says 'already run etcd-rs' from h1 h2 h4
wait_until ctl 1 member remove "$(ctl 1 member list | grep 127.0.0.16 | cut -d, -f1)"

# The other command ends an interrupted rollback. Otherwise the restarts of the other hosts would complete it some day.
interrupt select to h1 h2 h4
grep 'TO=etcd"' "$(drop_ins 1)/zz-etcd-rs.conf"
resume from h1 h2 h4
grep 'TO=etcd-rs"' "$(drop_ins 1)/zz-etcd-rs.conf"

# Stopped members name a forgotten host once they have started.
halt 1 2 4
fails 'missing: .*m4=' to h1 h2
start 4

# A rollback needs no quorum, and takes the write that the first member lacks.
halt 1
wait_until ctl 2 put a last
halt 2 4
interrupt release to h1 h2 h4
resume to h1 h2 h4
runs etcd 1 2 4
for number in 1 2 4; do
    has $number a last
    [[ -z $(ls "$(drop_ins $number)") && -e hosts/h$number/active/app.service ]]
done
halt 1 2 4
