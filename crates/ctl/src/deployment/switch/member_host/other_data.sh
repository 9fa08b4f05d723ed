# Prints the data directory of the unit's process, if that is not $data.
for descriptor in "/proc/$(show MainPID)/fd"/*; do
    file=$(readlink "$descriptor") || continue
    case $file in */member/LOCK | */member/snap/db) ;; *) continue ;; esac
    # shellcheck disable=SC3013 # dash, bash and BusyBox have -ef.
    [ "$descriptor" -ef "${data:?}/member/${file##*/member/}" ] || echo "${file%/member/*}"
    break
done
