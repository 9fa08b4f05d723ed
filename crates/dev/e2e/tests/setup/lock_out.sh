# Regression: a host that was locked out by the manual's steps could still write as root. This runs those steps.
. "$ROOT/crates/dev/e2e/tests/setup/three_members.sh"

rm -r prod/c hosts/127.0.0.13
etcd-rs-utl init prod
. prod/root/env
install_on 127.0.0.11 prod/a --copy
install_on 127.0.0.12 prod/b --copy
for address in 127.0.0.1{1,2}; do on "$address" 'systemctl start etcd-rs'; done
for host in hosts/*; do wait_until grep -q 'ready to serve' "$host/units/etcd-rs.log"; done
on 127.0.0.11 'systemctl start etcd-rs-backup'
wait_until eval 'etcd-rs-ctl backup list share | grep revisions'

# The host runs the backup, and has kept the files of root from a deploy.
cp -r hosts/127.0.0.11/etc/etcd-rs kept
cp prod/root/client.{crt,key} kept/
as_host() { # CERTIFICATE ARGUMENT...
    ETCDCTL_ENDPOINTS=https://127.0.0.12:2379 ETCDCTL_CERT=kept/$1.crt ETCDCTL_KEY=kept/$1.key etcd-rs-ctl "${@:2}"
}
opens() { # PORT CA CERTIFICATE
    curl --silent --fail --cacert "kept/$2.crt" --cert "$3.crt" --key "$3.key" "https://127.0.0.12:$1/version"
}
old_login=--user=root:$(<kept/root-password)
as_host server "$old_login" put color red
as_host backup-client put color red
opens 2380 peer-ca kept/peer

id=$(etcd-rs-ctl member list | grep ', a,' | cut -d, -f1)
mv prod/a node1
etcd-rs-utl init prod
. prod/root/env
wait_until etcd-rs-ctl member remove "$id"
wait_until etcd-rs-ctl endpoint health
# The hosts share one file system, so this stands for closing the network mount.
on 127.0.0.11 'systemctl stop etcd-rs-backup'
awk '/^## Lock out a host/ { section = 1 } block && /^```/ { exit } block; section && /^```sh/ { block = 1 }' \
    "$ROOT/docs/security.md" >steps
# shellcheck source=/dev/null
. ./steps
# The script can be repeated, and refuses what would leave a certificate valid.
prod/root/revoke node1/peer.crt
fails 'is no certificate from the CAs' prod/root/revoke node1/peer.key
mv prod/revoked .
fails 'revoked is missing' prod/root/revoke node1/peer.crt
mv revoked prod/
echo ETCD_CLIENT_CRL_FILE=/etc/other.pem >>prod/cluster.env
fails 'names another list' prod/root/revoke node1/peer.crt
sed -i /other.pem/d prod/cluster.env
etcd-rs-utl deploy prod --yes

opens 2379 ca prod/root/client
opens 2380 peer-ca prod/b/peer
for certificate in server backup-client client; do
    if opens 2379 ca kept/$certificate; then exit 1; fi
done
if opens 2380 peer-ca kept/peer; then exit 1; fi
fails 'authentication failed' etcd-rs-ctl "$old_login" get color

revision=$(etcd-rs-ctl put color blue -w fields | awk '/Revision/ { print $3 }')
wait_until etcd-rs-ctl backup export share --key-file prod/root/backup.key --to-revision "$revision" new.db
fails 'key' etcd-rs-ctl backup export share --key-file kept/backup.key --to-revision "$revision" stolen.db
