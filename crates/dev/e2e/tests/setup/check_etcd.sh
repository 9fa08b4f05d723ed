# Tests `migrate-from-etcd --check` and `--whole-log` on a real etcd without systemd. `make test-hosts` tests the switch.
set -eux
ip link set lo up
trap 'kill -KILL $(jobs -p)' EXIT

wait_until() { for _ in {1..600}; do "$@" && return; sleep 0.2; done; return 1; }
ctl() { "$REAL/etcdctl" --endpoints=127.0.0.11:2379 "$@"; }
declare -A process
start() { # NUMBER FLAG...
    "$REAL/etcd" --name="m$1" --data-dir="m$1" --election-timeout=5000 \
        --{listen,advertise}-client-urls="${scheme:-http}://127.0.0.1$1:2379" \
        --{listen,initial-advertise}-peer-urls="${scheme:-http}://127.0.0.1$1:2380" "${@:2}" 2>"m$1.log" &
    process[$1]=$!
}
is_ready() { grep -q 'ready to serve client requests' "m$1.log"; }
check() { etcd-rs-utl migrate-from-etcd --check "$@"; }
finds() { # DIRECTORY PATTERN...
    local output pattern
    if output=$(check "$1"); then return 1; fi
    for pattern in "${@:2}"; do grep "^PROBLEM .*$pattern" <<<"$output"; done
}

cluster=m1=http://127.0.0.11:2380,m2=http://127.0.0.12:2380,m3=http://127.0.0.13:2380
for number in 1 2 3; do start $number --initial-cluster=$cluster; done
for number in 1 2 3; do wait_until is_ready $number; done
ctl put /service/main/members/a '{"conn_url":"postgres://a"}'
sees_patroni() { check m1 | grep 'ADVICE .*Patroni'; }
wait_until sees_patroni
index() { ctl endpoint status -w fields | grep '"RaftIndex"'; }
before=$(index)
[[ $(check m2) == *'MANUAL     [unit]'*'can replace m2, but not by switch-from-etcd'* && $(index) == "$before" ]]
[[ $(check 2>&1) == *'several members run here'* ]]

# etcd refuses to add a member in its first seconds.
wait_until ctl member add m4 --learner --peer-urls=http://127.0.0.14:2380
wait_until finds m1 '127.0.0.14:2380 is a learner'
ctl member remove "$(ctl member list | grep unstarted | cut -d, -f1)"
wait_until check m1

# The leader alone gets the last entry, so it cannot know whether that entry is committed.
for leader in 1 2 3; do
    "$REAL/etcdctl" --endpoints="127.0.0.1$leader:2379" endpoint status | cut -d, -f9 | grep true && break
done
follower=$((leader % 3 + 1))
kill -KILL "${process[$follower]}"
finds "m$leader" "m$follower is down"
kill -KILL "${process[$((follower % 3 + 1))]}"
"$REAL/etcdctl" --endpoints="127.0.0.1$leader:2379" --command-timeout=2s put last write && exit 1
wait_until grep -qa 'last..write' "m$leader"/member/wal/*.wal
kill -KILL "${process[$leader]}"
wait
end() { check --whole-log "$1" | grep -o 'entry [0-9]*' | cut -d' ' -f2; }
[ "$(end "m$leader")" -gt "$(end "m$follower")" ]
keys() { # DIRECTORY FLAG...
    etcd-rs-utl migrate-from-etcd "m$leader" --initial-cluster=$cluster --data-dir="$1" "${@:2}"
    etcd-rs-utl snapshot status "$1" | cut -d, -f3
}
[ "$(keys committed)$(keys whole --whole-log)" = ' 1 2' ]

# One run names all problems. Go accepts both this key and these octal numbers.
openssl req -x509 -newkey rsa:1024 -nodes -keyout weak.key -out weak.crt -subj /CN=weak -addext subjectAltName=IP:127.0.0.15
ETCD_MAX_TXN_OPS=0200 scheme=https start 5 --snapshot-count 0100 --force-new-cluster --{peer-,}cert-file=weak.crt --{peer-,}key-file=weak.key
start 6 --quota-backend-bytes=1
wait_until is_ready 5
finds m5 snapshot-count ETCD_MAX_TXN_OPS force-new-cluster '\[files\].*weak'
wait_until is_ready 6
"$REAL/etcdctl" --endpoints=127.0.0.16:2379 put a b && exit 1
# A full etcd is no obstacle, as in a takeover.
sees_alarm() { check m6 | grep '^ADVICE .*the alarm NOSPACE'; }
wait_until sees_alarm
check m6

# Regression: the check passed a restored member whose list describes another cluster, and etcd-rs then did not start.
"$REAL/etcdctl" --endpoints=127.0.0.16:2379 snapshot save alone.db
"$REAL/etcdutl" snapshot restore alone.db --data-dir=m0
start 0 --initial-cluster=m0=http://127.0.0.10:2380,other=http://127.0.0.20:2380
wait_until is_ready 0
finds m0 'lists only others'
if finds m6 'lists only others'; then exit 1; fi

# The findings name a variable, but show no secret.
for finding in ETCD_ROOT_PW ETCD_STANDBY_OF; do
    url=http://127.0.0.16:2379
    [ $finding = ETCD_ROOT_PW ] || url=htp://me:m4rk3r@127.0.0.16
    ETCD_ROOT_PW=m4rk3r ETCD_DISCOVERY_PASSWORD=m4rk3r ETCD_STANDBY_USER=root:m4rk3r ETCD_STANDBY_OF=$url start 4
    wait_until "$REAL/etcdctl" --endpoints=127.0.0.14:2379 endpoint status
    said=$(check m4 2>&1 || true; check m4 -w json 2>&1 || true)
    [[ $said == *"$finding"* && $said != *m4rk3r* ]]
    kill -KILL "${process[4]}"
    wait "${process[4]}" || true
done

# Regression: the check accepted a key for tokens with which etcd-rs does not start.
for number in 8 9; do
    curve=$((number == 8 ? 521 : 256))
    openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-$curve -out jwt$number.key
    start $number --auth-token=jwt,priv-key=jwt$number.key,sign-method=ES${curve/521/512}
done
for number in 8 9; do wait_until is_ready $number; done
finds m8 'auth-token.*ES512'
check m9

# The advice on clients that lack a token needs authentication, and an etcd that lets them in.
names_clients() { [[ $(check m9) == *'Patroni up to 4.1.0 and RabbitMQ 4.2'*'use_proxies: true'* ]]; }
if names_clients; then exit 1; fi
"$REAL/etcdctl" --endpoints=127.0.0.19:2379 user add root:secret
"$REAL/etcdctl" --endpoints=127.0.0.19:2379 auth enable
if "$REAL/etcdctl" --endpoints=127.0.0.19:2379 member list; then wait_until names_clients; elif names_clients; then exit 1; fi
kill -KILL "${process[8]}" "${process[9]}"

# etcd's log takes half of this disk. The data directory may be a mount point.
mkdir m7
mount -t tmpfs -o size=250m,mode=700 tmpfs m7
start 7
wait_until is_ready 7
finds m7 '\[disk\]'
mount -o remount,size=1g m7
check m7

# An empty store needs 256 MiB.
echo 'MemTotal: 262143 kB' >meminfo
mount --bind meminfo /proc/meminfo
finds m7 '\[memory\]'
echo 'MemTotal: 262144 kB' >meminfo
check m7
umount /proc/meminfo

# Regression: the check accepted a log on another disk, which a switch would have left.
[[ $(check m7) != *'[data]'* ]]
mv m7/member/wal m7/wal
ln -s ../wal m7/member/wal
finds m7 'member/wal is a link or a mount point'
rm m7/member/wal
mkdir m7/member/wal
mount -t tmpfs tmpfs m7/member/wal
finds m7 'member/wal is a link or a mount point'

# The flags of etcd 3.4 have no effect, but a proxy must not become a member.
etcd-rs --proxy=off --logger=capnslog --debug=false --proxy-dial-timeout 1000 2>ours.log &
wait_until grep 'ready to serve' ours.log
[[ $(etcd-rs --proxy=on 2>&1) == *'invalid value "on" for flag -proxy'* ]]
