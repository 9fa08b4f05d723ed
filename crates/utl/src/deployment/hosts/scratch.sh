# Creates `$scratch` on the disk of the member's data, where the restore will need the same space.
parent=${data?}
until [ -d "$parent" ]; do parent=$(dirname "$parent"); done
scratch=$(mktemp -d "$parent/restore-trial.XXXXXX")
trap 'rm -r "$scratch"' EXIT
chown etcd-rs "$scratch"
