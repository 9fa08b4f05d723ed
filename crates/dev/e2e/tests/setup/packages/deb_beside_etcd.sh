# Installs the Debian package beside each kind of etcd, and beside things that only look like one. host.sh runs this script.
rm -rf /var/lib/etcd
dpkg --unpack etcd-rs_*.deb etcd-rs-as-etcd_*.deb
units=/etc/systemd/system

# Runs the package's script as at a first installation. Prints what it has enabled and started.
configure() {
    DPKG_MAINTSCRIPT_PACKAGE=etcd-rs /var/lib/dpkg/info/etcd-rs.postinst configure >advice
    enabled
    orders
    DPKG_MAINTSCRIPT_PACKAGE=etcd-rs /var/lib/dpkg/info/etcd-rs.postrm purge
}
is_a_sign() { # FILE TEXT
    mkdir -p "$(dirname "$1")"
    printf '%b\n' "$2" >"$1"
    test -z "$(configure)"
    grep -F "$1" advice
    rm "$1"
}

is_a_sign /usr/local/bin/etcd 'a binary'
is_a_sign $units/etcd.service 'ExecStart=/srv/start.sh'
is_a_sign $units/store.service 'ExecStart=/srv/bin/etcd --data-dir /data'
is_a_sign $units/store.service 'ExecStart=/usr/bin/docker run \\\n  example.com/etcd:v3.5.0'
is_a_sign /etc/kubernetes/manifests/etcd.yaml 'kind: Pod'

# A running etcd counts on any port, and the port counts under any name.
cp etcd store
for run in 'etcd 3379' 'store 2379'; do
    url=http://127.0.0.1:${run#* }
    "./${run% *}" --data-dir "data-${run#* }" --{listen,advertise}-client-urls="$url" --listen-peer-urls=http://127.0.0.1:0 &
    until curl --silent --fail "$url/version"; do kill -0 $!; done
    test -z "$(configure)"
    stop
done

# The clients of an etcd elsewhere, a masked unit and our own links are no etcd.
touch /usr/local/bin/etcdctl
ln -s /dev/null $units/etcd.service
echo 'ExecStart=/usr/bin/kube-apiserver --etcd-servers=https://etcd:2379 --etcd-cafile=/etc/etcd/ca.crt' >$units/api.service
echo 'ExecStart=/usr/local/bin/etcdctl snapshot save /backups/etcd' >$units/etcd-snapshot.service
test -L /usr/bin/etcd
test "$(configure)" = $'etcd-rs.service\nstart etcd-rs.service'
