# Lets the unit start again.
# Once etcd writes to hard links of its old data, that directory is no copy any more.
# shellcheck disable=SC3013 # dash, bash and BusyBox have -ef.
[ ! "${old:?}/snap/db" -ef "${data:?}/member/snap/db" ] || rm -r "$old"
rm -f "${block:?}"
[ ! -d "${drop_ins:?}" ] || sync "$drop_ins"
systemctl daemon-reload
