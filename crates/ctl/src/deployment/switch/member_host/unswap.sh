# Undoes what a switch has done to the data before its release. The converted copy has never served.
# Only the old store has $old_file. Its data stays if the operator has copied it back, because it may have taken writes since.
if [ -e "${aside:?}" ] && [ ! -e "${data:?}/member/${old_file:?}" ]; then
    mkdir -p "${scratch:?}"
    if [ -e "$data/member" ]; then
        # Only beside the new `member` is this the new log.
        [ ! -e "${outer_wal?}" ] || mv -T --backup=numbered "$outer_wal" "$scratch/unused"
        mv -T --backup=numbered "$data/member" "$scratch/unused"
    fi
    if [ -n "$outer_wal" ] && [ -e "$aside/wal-dir" ]; then
        mv -T "$aside/wal-dir" "$outer_wal"
        sync "$aside" "${outer_wal%/*}"
    fi
    mv -T "$aside" "$data/member"
    sync "$data"
fi
rm -rf "$scratch"
