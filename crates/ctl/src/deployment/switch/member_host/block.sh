# Keeps the unit from starting again, also at a boot. Its process goes on.
write "${block:?}" "# A switch between etcd and etcd-rs is in progress. Finish it with etcd-rs-utl.
[Unit]
ConditionPathExists=!$(echo "$block" | sed s/%/%%/g)
[Service]
Restart=no"
systemctl daemon-reload
