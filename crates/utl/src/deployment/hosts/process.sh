# Prints `Name=value` lines about a unit, an empty line, and the environment of its process.
shown=$(systemctl show --property=SubState --property=MainPID --property=Job --property=ExecStart "${unit:?}")
echo "$shown"
pid=$(echo "$shown" | sed -n 's/^MainPID=//p')
binary=$(echo "$shown" | sed -n 's|^ExecStart=.* path=\([^ ]*/etcd-rs[^ /]*\) .*|\1|p')
# shellcheck disable=SC3013 # dash, bash and BusyBox have -ef.
if [ -n "$binary" ] && [ -e "/proc/$pid/exe" ] && ! [ "/proc/$pid/exe" -ef "$binary" ]; then echo OldBinary=yes; fi
if [ "$(cat "${state:?}/outdated-$unit" 2>/dev/null)" = "$pid" ]; then echo Outdated=yes; fi
echo
cat "/proc/$pid/environ" 2>/dev/null || true
