# Ends the unit's process. systemd would pass `stop` on to the units that require this one, but not the end of the process.
for round in $(seq 1200); do
    pid=$(show MainPID)
    case $pid:$(show ActiveState) in
        0:inactive | 0:failed) exit ;;
        0:activating) systemctl stop "${unit:?}" ;;
        0:*) ;;
        *) if [ "$round" -gt 600 ]; then kill -KILL "$pid"; elif [ "$pid" != "${told:-}" ]; then kill "$pid"; fi || true ;;
    esac
    told=$pid
    sleep 0.05
done
echo "$unit does not stop" >&2
exit 1
