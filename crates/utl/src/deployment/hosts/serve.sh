# Runs the requests of one connection, as root. A request is two sizes of ten columns each, a script, and the script's stdin.
# The response is a line with the status and the sizes of stdout and stderr, and then both.
#
# A request runs only if it has arrived whole, and then runs to its end, also without the connection. The shell ends when
# nothing arrives for 30 seconds. That frees the lock and deletes the temporary files. It also ends the process group in the
# file `job`.
{
    export LC_ALL=C PATH="$PATH:/usr/local/bin:/usr/sbin:/sbin"
    umask 077
    state=/run/etcd-rs-deploy
    mkdir -p $state && work=$(mktemp -d $state/run.XXXXXX) && cd "$work" || exit
    trap '[ ! -e job ] || kill -s TERM -- "-$(cat job)"; cd / && rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT PIPE TERM
    exec 9>>$state/lock
    receive() { timeout 30 dd bs="$1" count=1 iflag=fullblock status=none; }
    store() { { [ "$1" = 0 ] || receive "$1"; } >"$2" && [ "$(wc -c <"$2")" = "$1" ]; } # SIZE FILE
    echo 'etcd-rs-utl: ready'
    while sizes=$(receive 20) && [ ${#sizes} = 20 ]; do
        # shellcheck disable=SC2086 # The sizes are two words.
        set -- $sizes
        [ "$1" != 0 ] || continue
        store "$1" request && store "$2" stdin || exit
        # shellcheck source=/dev/null
        (set -eu; . ./request) <stdin >stdout 2>stderr
        echo "$? $(wc -c <stdout) $(wc -c <stderr)"
        cat stdout stderr
    done
    exit
}
