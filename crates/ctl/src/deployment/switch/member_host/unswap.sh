# Undoes what a switch has done to the data before its release. The converted copy has never served.
# Only the old store has $old_file. Its data stays if the operator has copied it back, because it may have taken writes since.
if [ -e "${aside:?}" ] && [ ! -e "${data:?}/member/${old_file:?}" ]; then
    mkdir -p "${scratch:?}"
    [ ! -e "$data/member" ] || mv -T --backup=numbered "$data/member" "$scratch/unused"
    mv -T "$aside" "$data/member"
    sync "$data"
fi
rm -rf "$scratch"
