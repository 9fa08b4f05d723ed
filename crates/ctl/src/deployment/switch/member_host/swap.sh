# Moves the old data to $aside, and the data in $scratch/new into its place.
chown -R --reference="${data:?}/member" "${scratch:?}/new/member"
find "$scratch/new" -exec sync {} +
mv -T "$data/member" "${aside:?}"
mv -T "$scratch/new/member" "$data/member"
sync "$data"
rm -r "$scratch"
