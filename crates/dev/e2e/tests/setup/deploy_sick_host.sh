# Tests `etcd-rs-utl deploy` with a host whose member serves, but which runs no commands.
. "$ROOT/crates/dev/e2e/tests/setup/three_members.sh"

deploy() { etcd-rs-utl deploy prod "$@"; }
deploy
restarted
c=hosts/127.0.0.13

# Regression: such a host also stopped a run that left it out. Its member still counts for the quorum.
echo ETCD_MAX_TXN_OPS=200 >>prod/cluster.env
touch $c/sick
refuses 'c: Failed to connect to bus' deploy
deploy a b >output 2>&1
rm $c/sick
[ "$(grep -c 'Warning: c: Failed to connect to bus' output)" = 1 ]
[ "$(restarted | wc -w)" = 2 ]

# Regression: ssh has no timeout for a shared connection, so the run kept the locks of the other hosts forever.
touch $c/hangs
deploy a b >output 2>&1 || { rm $c/hangs && exit 1; }
rm $c/hangs
grep 'cannot log in to c.*has not responded' output
