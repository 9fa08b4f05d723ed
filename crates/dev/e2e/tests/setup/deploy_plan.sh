# Tests what `etcd-rs-utl deploy` says about hosts that differ from the directory.
. "$ROOT/crates/dev/e2e/tests/setup/three_members.sh"

set -o pipefail
deploy() { etcd-rs-utl deploy prod "$@"; }
echo text >prod/cluster-files/note
deploy >output
if grep -E '^  (keep|leave|the member)' output; then exit 1; fi
ls hosts/127.0.0.1{1,2,3}/units/etcd-rs.enabled hosts/127.0.0.11/units/etcd-rs-backup.enabled

# Regression: the plan showed no change for an edited host, and the next copy enabled its unit again.
c=hosts/127.0.0.13
echo ETCD_INITIAL_CLUSTER=c=https://127.0.0.13:2380 >>$c/etc/etcd-rs/etcd-rs.env
echo >>$c/etc/etcd-rs/peer.key
on 127.0.0.13 'systemctl disable etcd-rs'
before=$(cat $c/etc/etcd-rs/{etcd-rs.env,peer.key})
mv prod/cluster-files/{note,other}
deploy >output
grep "keep the host's edit of /etc/etcd-rs/etcd-rs.env: ETCD_INITIAL_CLUSTER$" output
grep "keep the host's edit of /etc/etcd-rs/peer.key$" output
grep 'keep the unit etcd-rs disabled' output
grep 'leave /etc/etcd-rs/note' output
grep -x 'a (127.0.0.11), b (127.0.0.12):' output
[[ $(cat $c/etc/etcd-rs/{etcd-rs.env,peer.key}) == "$before" && ! -e $c/units/etcd-rs.enabled ]]

# A file that is moved aside comes back from the directory.
mv $c/etc/etcd-rs/peer.key .
deploy
cmp prod/c/peer.key $c/etc/etcd-rs/peer.key

# Regression: an older package undid an upgrade unnoticed. Only a terminal gets a question, and only for a downgrade.
mkdir -p package/DEBIAN hosts/127.0.0.12/lib/dpkg/{info,updates}
chmod 755 package/DEBIAN
for version in 9 10; do
    printf 'Package: etcd-rs\nVersion: %s\nArchitecture: %s\nMaintainer: none\nDescription: none\n' \
        $version "$(dpkg --print-architecture)" >package/DEBIAN/control
    dpkg-deb --build package $version.deb
done
sed '1a Status: install ok installed' package/DEBIAN/control >hosts/127.0.0.12/lib/dpkg/status
decline() { script --quiet --return --command "etcd-rs-utl deploy prod b --package $1" /dev/null <<<no; }
fails 'Downgrade?*not confirmed' decline 9.deb
deploy b --package 9.deb </dev/null | grep 'downgrade the package from 10 to 9'
decline 10.deb | grep 'replace the package 9 by 10'
grep -x 'Version: 10' hosts/127.0.0.12/lib/dpkg/status

# The backup does not stop on the host that it leaves.
cp -r prod moved
mv moved/a/etcd-rs-backup.env moved/b/
etcd-rs-utl deploy moved --dry-run | grep 'leave a backup running'

# Regression: after the loss of a majority, the error blamed the only member with data.
for address in 127.0.0.12 127.0.0.13; do on $address 'systemctl stop etcd-rs'; done
rm -r hosts/127.0.0.1[23]/lib/etcd-rs/cluster $c/etc/etcd-rs/etcd-rs.env
if deploy --wait 5s >output 2>&1; then exit 1; fi
[[ $(<output) == *'the member has no data'*'Error: the cluster has no quorum'*'b: it has no data'*'Keep the data of a.'* ]]
[[ $(grep -c ^Error output) == 1 && $(<output) == *'journalctl -u etcd-rs'* && $(<output) != *'{"level"'* ]]
