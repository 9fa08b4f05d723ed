# Checks the files that every package has below the prefix $1.
set -eux
cd "$1/share"

grep -q 'Recover from quorum loss' doc/etcd-rs/docs/recovery.md
grep -q initial-cluster-token doc/etcd-rs/docs/reference/flags.md
grep -q 'Before you upgrade' doc/etcd-rs/CHANGELOG.md
grep -q 'Apache License' doc/etcd-rs/LICENSE
for notice in '^RocksDB, in ' 'The LevelDB Authors' '^LZ4, in ' 'Yann Collet' '^mimalloc, in ' 'Daan Leijen' \
    '^openraft ' '^tonic-prost ' 'Tokio Contributors' '^aws-lc-sys ' 'The OpenSSL Project' 'fiat-crypto authors' \
    'GNU LESSER GENERAL PUBLIC LICENSE' 'GCC RUNTIME LIBRARY EXCEPTION'; do
    grep -q "$notice" doc/etcd-rs/THIRD-PARTY-LICENSES
done
for rules in etcd-rs etcd-rs-backup; do grep -q 'alert:' etcd-rs/prometheus/$rules.rules.yaml; done
grep -q '"panels"' etcd-rs/grafana/etcd-rs.json

certificates=$(mktemp -d)
trap 'rm -r "$certificates"' EXIT
etcd-rs/make-certs "$certificates"
test -s "$certificates/etcd.crt"
