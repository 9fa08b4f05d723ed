# Precedes each script of a switch. The names of the drop-ins come after those of the site.
# shellcheck disable=SC2034 # The scripts that follow use the variables.
drop_ins=/etc/systemd/system/${unit:?}.d
binary=$drop_ins/zz-etcd-rs.conf block=$drop_ins/zz-etcd-rs-block.conf edited=$drop_ins/zz-etcd-flags.conf
scratch=${data:?}/switch.tmp

show() { systemctl show --value --property="$1" "$unit"; } # PROPERTY

write() ( # FILE TEXT
    umask 022
    mkdir -p "${1%/*}" && printf '%s\n' "$2" >"$1.part" && sync "$1.part" && mv "$1.part" "$1" && sync "${1%/*}"
)
