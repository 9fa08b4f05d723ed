# Installs the Debian package beside a running etcd, checks that etcd as the package advises, and converts it.
# host.sh runs this script.
rm -rf /var/lib/etcd
./etcd --name some-host --data-dir /var/lib/etcd/default &
until curl --silent --fail localhost:2379/v3/kv/put -d '{"key":"Zm9v","value":"YmFy"}'; do kill -0 $!; done

dpkg --install etcd-rs_*.deb | tee advice
test -z "$(enabled)$(orders)"

# shellcheck disable=SC2091 # The page has the command.
$(grep migrate-from-etcd advice) >report
grep 'can replace some-host' report
stop
etcd-rs-utl migrate-from-etcd /var/lib/etcd/default --data-dir /var/lib/etcd-rs/node1
start
test "$(etcd-rs-ctl get --print-value-only foo)" = bar
stop

# An upgrade does not enable the service in the administrator's place.
dpkg --install etcd-rs_*.deb
test -z "$(enabled)"
