# Moves the old data to $aside, and the data in $scratch/new into its place. Both keep the log of a --wal-dir in `wal-dir`.
if [ ! -e "${data:?}/member" ]; then
    mkdir "$data/member"
    chown --reference="$data" "$data/member"
fi
chown -R --reference="$data/member" "${scratch:?}/new/member"
give_to_unit "$scratch/new/member"
find "$scratch/new" -exec sync {} +
mv -T "$data/member" "${aside:?}"
if [ -e "${outer_wal?}" ]; then
    mv -T "$outer_wal" "$aside/wal-dir"
    sync "$aside" "${outer_wal%/*}"
fi
mv -T "$scratch/new/member" "$data/member"
if [ -n "${wal?}" ] && [ -e "$data/member/wal-dir" ]; then
    (umask 022 && mkdir -p "${wal%/*}")
    mv -T "$data/member/wal-dir" "$wal"
    sync "$data/member" "${wal%/*}"
fi
sync "$data"
rm -r "$scratch"
