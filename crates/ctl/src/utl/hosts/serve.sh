# Runs the requests of one connection, as root. A request is its size in ten columns, and then a script. The response is a
# line with the status and the sizes of stdout and stderr, and then both.
#
# A request runs only if it has arrived whole, and then runs to its end, also without the connection. The shell ends when
# nothing arrives for 30 seconds. That frees the lock and deletes the temporary files.
{
    export LC_ALL=C PATH="$PATH:/usr/local/bin:/usr/sbin:/sbin"
    umask 077
    state=/run/etcd-rs-deploy
    mkdir -p $state && work=$(mktemp -d $state/run.XXXXXX) && cd "$work" || exit
    trap 'cd / && rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT PIPE TERM
    exec 9>>$state/lock
    receive() { timeout 30 dd bs="$1" count=1 iflag=fullblock status=none; }
    echo 'etcd-rs-utl: ready'
    while size=$(receive 10) && [ ${#size} = 10 ]; do
        size=${size##* }
        [ "$size" != 0 ] || continue
        receive "$size" >request && [ "$(wc -c <request)" = "$size" ] || exit
        # shellcheck source=/dev/null
        (set -eu; . ./request) </dev/null >stdout 2>stderr
        echo "$? $(wc -c <stdout) $(wc -c <stderr)"
        cat stdout stderr
    done
    exit
}
