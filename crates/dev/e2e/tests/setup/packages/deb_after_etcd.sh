# Installs the Debian package beside a running etcd, and converts as the package advises. host.sh runs this script.
rm -rf /var/lib/etcd
./etcd --name some-host --data-dir /var/lib/etcd/default &
until curl --silent --fail localhost:2379/v3/kv/put -d '{"key":"Zm9v","value":"YmFy"}'; do kill -0 $!; done

dpkg --install etcd-rs_*.deb | tee advice
test -z "$(enabled)$(orders)"

stop
$(grep migrate-from-etcd advice)
start
test "$(etcd-rs-ctl get --print-value-only foo)" = bar
stop

# An upgrade does not enable the service in the administrator's place.
dpkg --install etcd-rs_*.deb
test -z "$(enabled)"
