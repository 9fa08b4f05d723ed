# Lets etcd's own tool restore the snapshot into $scratch/new.
# A new token gives new IDs. With the old ones, clients such as Patroni would take etcd's first term for that of a stale member.
ETCDCTL_API=3 "${tool:?}" snapshot restore "${scratch:?}/snapshot.db" --data-dir="$scratch/new" \
    --initial-cluster-token="${token:?}" --name="${name?}" --initial-advertise-peer-urls="${urls?}" --initial-cluster="${cluster?}"
[ -z "${wal?}" ] || mv -T "$scratch/new/member/wal" "$scratch/new/member/wal-dir"
