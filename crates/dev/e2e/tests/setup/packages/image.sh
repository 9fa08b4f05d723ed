# Runs the layer $1 of an image as a container engine does. The variables user, directory, variables, entrypoint and
# health hold the image's configuration. The caller gives this script mounts, a network and processes of its own.
# shellcheck disable=SC2086,SC2154 # The words of the variables are separate.
set -eux

ip link set lo up
mkdir root
tar -xzf "$1" -C root --numeric-owner --same-owner
bash "$(dirname "$0")/common_files.sh" root/usr
test "$(grep -c 'BEGIN CERTIFICATE' root/etc/ssl/certs/ca-certificates.crt)" -gt 50
# The program under test needs the host's libraries, if it is not the static one.
for library in $(ldd root/usr/bin/etcd-rs | grep -o '/[^ ]*'); do cp --parents --dereference "$library" root; done
# Engines add this file.
echo '127.0.0.1 localhost' >root/etc/hosts

# As `docker exec`, or a pod's `command`. $also holds further variables.
run() {
    exec env -i $variables ${also:-} "$(command -v unshare)" --root=root --wd="$directory" \
        --setgid="${user#*:}" --setuid="${user%:*}" "$@"
}
# Checks that the command starts a member that has this data directory and serves the address $at.
serves() {
    local data=$1
    shift
    run "$@" &
    until (also=ETCDCTL_ENDPOINTS=${at:-localhost:2379} run $health); do kill -0 $!; done
    kill $!
    wait $! || true
    test -d "root$data/member"
}

# Without arguments, the member serves other hosts. Variables replace that default.
at=127.0.0.2:2379 serves $directory/default.etcd $entrypoint
also='ETCD_NAME=a ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:4001 ETCD_ADVERTISE_CLIENT_URLS=http://a:4001' \
    at=127.0.0.2:4001 serves $directory/a.etcd $entrypoint

serves $directory/b.etcd $entrypoint /usr/local/bin/etcd --name b
serves $directory/c.etcd $entrypoint etcd --name c
user=65532:65532 serves $directory/d.etcd $entrypoint --name d

# An operator's command, on a volume that belongs to root.
mkdir -p root/var/etcd
serves /var/etcd/data /usr/local/bin/etcd --data-dir=/var/etcd/data

(run $entrypoint gateway start --help) | grep -e --endpoints
for prefix in '' /usr/bin/ /usr/local/bin/; do
    for server in etcd etcd-rs; do (run $entrypoint $prefix$server --version) | grep '^etcd Version'; done
    for tool in ctl -rs-ctl; do (run $entrypoint ${prefix}etcd$tool --help) | grep -w lease; done
    for tool in utl -rs-utl; do (run $entrypoint ${prefix}etcd$tool --help) | grep migrate-from-etcd; done
done

code=0
(run $entrypoint sh -c true) 2>said || code=$?
test $code = 127
grep 'cannot run "sh".*no shell' said
