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

# Gives files to the unit's user, if it has a lasting one.
give_to_unit() { # DIRECTORY
    user=$(show User)
    if [ -n "$user" ] && id "$user" >/dev/null 2>&1; then chown -R "$user" "$1"; fi
}

# $wal is the member's --wal-dir, or empty. One inside `member` moves with that directory.
case ${wal?} in "$data"/member/*) outer_wal= ;; *) outer_wal=$wal ;; esac

# Adds --wal-dir to a command, unless the data was restored and has no log there yet.
with_log() { # COMMAND...
    if [ -n "$wal" ] && { [ -e "$data/member/LOG_DIR" ] || ls "$wal"/*.wal >/dev/null 2>&1; }; then
        set -- "$@" --wal-dir="$wal"
    fi
    "$@"
}
