# Tests `etcd-rs-utl restore` on three hosts.
. "$ROOT/crates/dev/e2e/tests/setup/three_members.sh"

restore() { etcd-rs-utl restore prod "$@"; }
color() { etcd-rs-ctl get color --print-value-only; }
is_saved() { etcd-rs-ctl backup list share | grep -q " to $1  "; }
put() { etcd-rs-ctl put color "$1" -w fields | awk '/Revision/ { print $3 }'; }
has_no_request() { ! grep RESTORE_REQUEST= hosts/*/etc/etcd-rs/etcd-rs.env; }

etcd-rs-utl deploy prod
settings=$(cat hosts/*/etc/etcd-rs/etcd-rs.env)
blue=$(put blue)
put green
wait_until is_saved "$(put red)"
restarted

# A missing source stops a deploy, but no restore.
before=$(hosts_state)
mv prod/cluster.env .
refuses 'cluster.env: the file is missing' etcd-rs-utl deploy prod --dry-run
restore --to-revision "$blue" --dry-run | grep -A1 'discards 2 revisions' | grep 'Users, roles and passwords'
mv cluster.env prod/
[ "$(hosts_state)" = "$before" ]
refuses 'no terminal; add --yes' restore --to-revision "$blue"
refuses 'has no revision 99' restore --to-revision 99 --yes
mv hosts/127.0.0.13 away
fails 'A restore needs all hosts*c=ADDRESS' restore --yes
mv away hosts/127.0.0.13

# A pending restore blocks a deploy and another point, and can be withdrawn.
interrupt 1 'restart etcd-rs$' restore prod --to-revision "$blue" --yes
fails 'is pending' etcd-rs-utl deploy prod
refuses "is pending*restore prod --to-revision $blue" restore --yes
restore --cancel
[[ $(color) == red && $(cat hosts/*/etc/etcd-rs/etcd-rs.env) == "$settings" ]]

# A repeat keeps the point of its first run, although the same time now means a later one. It does not restore twice.
interrupt 1 'restart etcd-rs$' restore prod --to-time 0s --yes
wait_until is_saved "$(ETCDCTL_ENDPOINTS=https://127.0.0.12:2379 put yellow)"
interrupt 2 'restart etcd-rs$' restore prod --to-time 0s --yes
restore --to-time 0s --yes
[[ $(color) == red && $(cat hosts/*/etc/etcd-rs/etcd-rs.env) == "$settings" ]]
wait_until is_saved "$(put white)"
restarted
restore --to-time 0s --yes | grep 'Nothing to restore'
etcd-rs-utl deploy prod
[[ $(color) == white && -z $(restarted) ]]
restore --to-time 0s --again --dry-run | grep 'discards none'

# Regression: a relative time counted from the end of the wait for a lock, and so could include the damage.
mkfifo held
on 127.0.0.11 'flock /run/etcd-rs-deploy/lock cat' <held &
exec 7>held
wait_until eval '! flock -n hosts/127.0.0.11/run/etcd-rs-deploy/lock true'
restore --to-time 0s --again --dry-run >late 2>&1 7>&- &
wait_until grep 'Waiting for a' late
wait_until is_saved "$(put white)"
exec 7>&-
wait $!
grep 'discards 1 revision' late
grep -e '--to-revision=.* --chain=' late

# A gap is named before any member stops, also if the members are down. The older point is the operator's choice.
on 127.0.0.11 'systemctl stop etcd-rs-backup'
put lost
refuses 'the members have later writes*--to-revision' restore --yes
stop_hosts
if restore --yes 2>gap; then exit 1; fi
grep 'the members have later writes' gap
$(grep '^  etcd-rs-utl restore' gap) --yes
[ "$(color)" = white ]

# After the loss of all data, a deploy points to the restore.
wait_until is_saved "$(put black)"
stop_hosts
rm -r hosts/*/lib/etcd-rs/cluster
fails 'no member has data, but the backup has' etcd-rs-utl deploy prod
restore --yes | grep 'discards nothing'
[ "$(color)" = black ]
has_no_request
wait_until is_saved "$(put grey)"
