# Converts etcd's data into $scratch/$directory, and prints the result as JSON.
# The new directory must not lie inside the old one, which this link takes out of the data directory.
old=${scratch:?}/old-${directory:?}
mkdir "$old"
ln -s ../../member "$old/member"
with_log etcd-rs-utl migrate-from-etcd "$old" --whole-log --data-dir="$scratch/$directory" --write-out=json \
    --name="${name?}" --initial-advertise-peer-urls="${urls?}" --initial-cluster="${cluster?}"
