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

# Regression: a purge of etcd's package deleted the store of a switched member. Updates and other purges go on.
install -d server/DEBIAN
# shellcheck disable=SC2016 # The generated script expands its argument.
printf '#!/bin/sh\n[ "$1" != purge ] || rm -r /var/lib/etcd\n' | install /dev/stdin server/DEBIAN/postrm
install_server() { # VERSION
    printf 'Package: etcd-server\nVersion: %s\nArchitecture: all\nMaintainer: none\nDescription: none\n' "$1" \
        >server/DEBIAN/control
    dpkg-deb --build server server.deb
    dpkg --install server.deb
}
keeps_store() {
    if "$@" >refusal 2>&1; then return 1; fi
    grep 'would delete /var/lib/etcd/default' refusal
    test -d /var/lib/etcd/default/member
}
apt_purge() { apt-get purge --yes -o Dir::Etc::SourceList=/dev/null -o Dir::Etc::SourceParts=/dev/null etcd-server; }
install_server 1
install -D /dev/null /etc/systemd/system/etcd.service.d/zz-etcd-rs.conf
keeps_store dpkg --purge etcd-server
rm -r /etc/systemd/system/etcd.service.d
mv /var/lib/etcd/default original
mv /var/lib/etcd-rs/node1 /var/lib/etcd/default
keeps_store apt_purge
test "$(dpkg-query --show --showformat='${Status}' etcd-server)" = 'install ok installed'
install_server 2
dpkg --purge etcd-rs-as-etcd
dpkg --remove etcd-server
keeps_store apt_purge
mv /var/lib/etcd/default converted
mv original /var/lib/etcd/default
dpkg --purge etcd-server
test ! -e /var/lib/etcd
