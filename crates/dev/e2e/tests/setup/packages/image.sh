# Runs the layer of an image as a container engine does: image.sh LAYER USER:GROUP DIRECTORY HEALTHCHECK COMMAND...
# The caller gives this script mounts, a network and processes of its own.
set -eux
layer=$1 user=$2 directory=$3 health=$4
shift 4

ip link set lo up
mkdir root
tar -xzf "$layer" -C root --numeric-owner --same-owner
run() {
    env -i "$(command -v unshare)" --root=root --wd="$directory" \
        --setgid="${user#*:}" --setuid="${user%:*}" "$@"
}

run "$@" &
# shellcheck disable=SC2086 # The words of the command are separate.
until run $health; do kill -0 $!; done
run /usr/bin/etcdctl put color green
test "$(run /usr/bin/etcdctl get --print-value-only color)" = green
test -d "root$directory/default.etcd"
kill $!
