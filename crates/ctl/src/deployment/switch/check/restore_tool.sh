# Prints the `etcdutl` for the binary $etcd, or the `etcdctl` of an etcd that has none. Links to etcd-rs do not count, and
# neither do the tools of another release: etcd 3.7 finds no quorum on what 3.4 has restored.
release() { env -i ETCDCTL_API=3 "$@" 2>/dev/null | sed -n '1s/.* \([^ .]*\.[^ .]*\)[^ ]*$/\1/p'; } # COMMAND...

wanted=$(release "${etcd:?}" --version)
for place in "${etcd%/*}" /usr/local/bin /usr/bin; do
    for tool in "$place/etcdutl" "$place/etcdctl"; do
        case $(readlink -f "$tool") in */etcd-rs*) continue ;; esac
        ETCDCTL_API=3 "$tool" snapshot restore --help 2>/dev/null | grep -e --initial-cluster >/dev/null || continue
        if [ -z "$wanted" ] || [ "$(release "$tool" version)" = "$wanted" ]; then
            echo "$tool"
            exit
        fi
    done
done
