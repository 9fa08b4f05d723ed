# Tests `etcd-rs-utl deploy` with other CAs, and with members that refuse its queries.
. "$ROOT/crates/dev/e2e/tests/setup/three_members.sh"

deploy() { etcd-rs-utl deploy prod "$@"; }
deploy
restarted
etcd-rs-utl init other a=localhost
trust() { cat "${@:2}" >"prod/cluster-files/$1"; } # FILE CA...

# Regression: with the wrong CA for clients, the members seemed to be down, so nothing stopped the wrong CAs.
for file in ca.crt peer-ca.crt; do
    trust $file other/authorities/$file
    refuses "prod/a/$file would lack the CA of prod/" deploy --yes
    trust $file {prod,other}/authorities/$file
done
deploy --dry-run
cp other/authorities/ca.crt prod/root/
refuses 'prod/root/ca.crt would lack the CA of prod/a/server.crt' deploy --yes
rm prod/root/ca.crt

# The directory fits together, but the peers would reject each other during the rollout.
cp -r prod hasty
cp other/authorities/peer-ca.* hasty/authorities/
etcd-rs-utl init hasty --renew
refuses 'its peer-ca.crt would lack the CA' etcd-rs-utl deploy hasty --yes

trust ca.crt prod/authorities/ca.crt
trust peer-ca.crt prod/authorities/peer-ca.crt
expire() { # FILE CA
    local file
    for file in hosts/*/etc/etcd-rs/"$1"; do
        reissue "$file" "$2" serverAuth,clientAuth -1 >expired
        echo "$(sha256sum <expired | cut -d' ' -f1) $1" >>"${file%/*}/.installed"
        mv expired "$file"
    done
}

# Regression: the rollout waited for a stopped member, which could not join until its peers had their new certificates.
expire peer.crt peer-ca
on 127.0.0.13 'systemctl stop etcd-rs'
etcd-rs-utl init prod --renew
deploy
restarted

# Expired certificates lock this command out, too. It says so, and renews them without a question.
expire server.crt ca
expire peer.crt peer-ca
etcd-rs-utl init prod --renew
deploy >output 2>&1
[ "$(grep -c 'it runs, but refuses the queries of root.*tls' output)" = 3 ]

# After the expiry of the CAs, all files change at once.
cp other/authorities/* prod/authorities/
cp other/authorities/*.crt prod/cluster-files/
etcd-rs-utl init prod --renew
deploy
[ -z "$(restarted)" ]
