# Gives the shell of docs.sh a real API server for docs/kubernetes.md. $1 is kube-apiserver, and $2 is kubectl. There are no
# controllers and no kubelets. Each store is a single member with mTLS and RBAC.
kube_apiserver=$1 kubectl=$2
etcd-rs-utl init k8s cp1=10.0.0.1 cp2=10.0.0.2 cp3=10.0.0.3 cp4=10.0.0.4 --kubernetes
. k8s/root/env
export ETCDCTL_ENDPOINTS=https://10.0.0.1:2379
connect_from_loopback

member_flags() { # NUMBER
    echo --name "cp$1" --data-dir "/var/lib/cp$1" --initial-cluster "cp$1=https://10.0.0.$1:2380" \
        --initial-advertise-peer-urls "https://10.0.0.$1:2380"
}
start_store() { # NUMBER FLAG...
    local name=cp$1 host=https://10.0.0.$1
    # shellcheck disable=SC2046 # Each flag is a word.
    etcd-rs $(member_flags "$1") --listen-peer-urls="$host:2380" --{listen,advertise}-client-urls="$host:2379" \
        --{peer-,}cert-file="k8s/$name/server.crt" --{peer-,}key-file="k8s/$name/server.key" \
        --trusted-ca-file "k8s/$name/ca.crt" --client-cert-auth --auth-root-password-file k8s/root/root-password \
        --auth-root-users kube-apiserver "${@:2}"
    all_ready
}

echo 'token,admin,admin,system:masters' >tokens
api=https://10.0.0.1:6443
cat >kubeconfig <<END
current-context: test
contexts: [{name: test, context: {cluster: test, user: admin}}]
clusters: [{name: test, cluster: {server: "$api", certificate-authority: k8s/cp1/ca.crt}}]
users: [{name: admin, user: {token: token}}]
END
kubectl() { HOME=$PWD KUBECONFIG=kubeconfig "$kubectl" "$@"; }
# Costs far less CPU than kubectl.
call() { # PATH CURL_FLAG...
    command curl --silent --show-error --fail-with-body --no-buffer --cacert k8s/cp1/ca.crt --oauth2-bearer token \
        "$api$1" "${@:2}"
}

start_apiserver() { # CLIENT FLAG...
    GOGC=400 setpriv --pdeathsig KILL "$kube_apiserver" --etcd-servers="$ETCDCTL_ENDPOINTS" --etcd-cafile="k8s/$1/ca.crt" \
        --etcd-certfile="k8s/$1/client.crt" --etcd-keyfile="k8s/$1/client.key" --{bind,advertise}-address=10.0.0.1 \
        --{tls-cert,service-account-key}-file=k8s/cp1/server.crt --token-auth-file=tokens \
        --{tls-private-key,service-account-signing-key}-file=k8s/cp1/server.key \
        --service-account-issuer=https://issuer.invalid --service-cluster-ip-range=10.96.0.0/24 \
        --endpoint-reconciler-type=none --disable-admission-plugins=ServiceAccount "${@:2}" >logs/apiserver 2>&1 &
    apiserver=$!
    { wait_until call /readyz --output /dev/null 2>/dev/null && wait_until call /api/v1/namespaces/default >/dev/null; } ||
        { tail logs/apiserver; return 1; }
}
stop_apiserver() { kill -KILL "$apiserver" && { wait "$apiserver" 2>/dev/null || true; }; }

objects=/api/v1/namespaces/default
create() { call "$objects/$1" --header 'Content-Type: application/json' --data-binary @-; } # RESOURCE <JSON
create_pod() { # NAME
    create pods <<<'{"metadata": {"name": "'"$1"'"}, "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "i"}]}}'
}
field() { awk -v name="\"$1\"" '$1 == name {gsub(/"/, "", $3); print $3; exit}'; } # NAME <OUTPUT_OF_-w_fields
revision() { etcd-rs-ctl get none -w fields | field Revision; }
has_no_keys() { etcd-rs-ctl get --prefix --keys-only "$1" >keys && [ ! -s keys ]; } # PREFIX

refused() { # ERROR COMMAND...
    if "${@:2}" >answer 2>&1 || ! grep -q "$1" answer; then head --bytes=1000 answer && return 1; fi
}
no_space() { refused 'database space exceeded' "$@"; }

# The quota

# Repeats a write until the store is full.
fill() { wait_until no_space "$@" >/dev/null; }
config_map() { # METADATA BYTES
    printf '{"metadata": {%s}, "data": {"count": "%s", "text": "%*s"}}' "$1" "$SRANDOM" "$2" ''
}
update_large_object() {
    config_map '"name": "large"' 900000 |
        call $objects/configmaps/large --request PUT --header 'Content-Type: application/json' --data-binary @-
}
create_report() { config_map '"generateName": "report-", "labels": {"app": "report"}' 250000 | create configmaps; }

# In each interval the API server puts a revision into its key, and then compacts that revision.
compaction_key() { etcd-rs-ctl get compact_rev_key -w fields >key; }
has_compacted() { # VERSION_OF_THE_KEY
    compaction_key && [ "0$(field Version <key)" -ge "$1" ] &&
        refused 'has been compacted' etcd-rs-ctl get none --rev $(($(field Value <key) - 1)) >/dev/null
}
wait_for_two_intervals() { compaction_key && wait_until has_compacted $(($(field Version <key) + 2)); }
has_no_alarm() { etcd-rs-ctl alarm list >alarms && [ ! -s alarms ]; }

# Counts intervals instead of seconds. The pause keeps a third compaction from helping.
writes_resume() {
    wait_for_two_intervals && kill -STOP "$apiserver" && wait_until has_no_alarm && kill -CONT "$apiserver" &&
        kubectl create configmap "resumed-$SRANDOM"
}

check_full_of_history() {
    kubectl create configmap large && fill update_large_object && writes_resume
}

# The store stays full, because no history is left to compact.
fill_with_objects() {
    create_pod doomed && create_pod running && kubectl run pending --image i &&
        config_map '"name": "held", "finalizers": ["example.com/hold"]' 0 | create configmaps &&
        kubectl create namespace team && kubectl create secret generic plain && kubectl create job plain --image i &&
        kubectl delete configmap large && wait_for_two_intervals && fill create_report && wait_for_two_intervals &&
        no_space kubectl create configmap small
}
has_finding() {
    command etcd-rs-ctl check cluster | tr -s ' \n' ' ' | grep 'is live keys; "/registry/configmaps/" takes'
}
check_deletes_at_quota() {
    local object
    for object in pod/running 'pod/running --force' pod/pending namespace/team configmap/held; do
        # shellcheck disable=SC2086 # An object may have a flag.
        no_space kubectl delete $object --wait=false || return
    done
    kubectl delete secret/plain job/plain
}

# The split

# Prints the name and the resourceVersion of each object.
versions() { kubectl get "$1" --no-headers --output custom-columns=:metadata.name,:metadata.resourceVersion; }
# Writes the events to the file watch-RESOURCE, until the API server stops.
watch() { call "$objects/$1?watch=1&resourceVersion=$2" >"watch-$1" 2>&1 & } # RESOURCE RESOURCE_VERSION
# Prints the resourceVersion of an event, once the watch has delivered it.
watched() { # RESOURCE TYPE NAME
    local event="^{\"type\":\"$2\".*\"metadata\":{\"name\":\"$3\""
    wait_until grep -q "$event" "watch-$1" || { cat "watch-$1" >&2 && return 1; }
    grep "$event" "watch-$1" | grep -o '"resourceVersion":"[0-9]*"' | tr -dc 0-9
}
create_event() { create events <<<'{"metadata": {"name": "'"$1"'"}, "involvedObject": {"namespace": "default"}}'; }

# This API server does not compact during the test, so the old resourceVersion stays valid.
prepare_split() {
    stop_apiserver && start_apiserver kube-apiserver --event-ttl=20s && old=$(revision) && create_pod before &&
        versions pods >pods-before && create_event before && event_version=$(versions events | awk '{print $2}') &&
        stop_apiserver && last=$(revision)
}

# A watch cache begins at the start of its API server, so only the store can serve an older resourceVersion.
check_old_watches() { # FLAG
    start_apiserver kube-apiserver "$1" --watch-cache=false && watch pods "$old" && watch events "$old" &&
        [ "$(watched pods ADDED before)" = "$(awk '$1 == "before" {print $2}' pods-before)" ] &&
        [ "$(watched events ADDED before)" = "$event_version" ] &&
        [ "$(watched events DELETED before)" -gt "$last" ] && stop_apiserver
}
check_new_watches() { # FLAG
    local new=https://10.0.0.2:2379 now
    start_apiserver kube-apiserver "$1" --etcd-compaction-interval=3s && versions pods | diff pods-before - &&
        now=$(ETCDCTL_ENDPOINTS=$new revision) && watch pods "$now" && watch events "$now" &&
        create_pod after && create_event after && watched pods ADDED after && watched events ADDED after &&
        ETCDCTL_ENDPOINTS=$new has_no_keys /registry/configmaps/ &&
        ETCDCTL_ENDPOINTS=$new wait_for_two_intervals
}

# Tenants

start_tenant() { start_apiserver blue --etcd-prefix=/blue --etcd-compaction-interval=0; }
is_backed_up() { # REVISION
    etcd-rs-ctl backup list "$BACKUP" 2>/dev/null | awk -v least="$1" '$4 == "revisions" && $7 >= least' | grep -q .
}
start_backup() {
    BACKUP=/var/lib/backup
    etcd-rs-ctl backup new-key backup.key
    etcd-rs-ctl backup run $BACKUP --key-file backup.key --interval 1s 2>logs/backup &
    wait_until is_backed_up 1
}
# Sets $BEFORE to the newest time of the backup.
is_restorable() { # TEXT
    BEFORE=$(etcd-rs-ctl backup list "$BACKUP" | awk 'END { print $3 }')
    rm -f probe.db
    etcd-rs-ctl backup export "$BACKUP" --key-file backup.key --to-time "$BEFORE" probe.db >/dev/null && grep -q "$1" probe.db
}
make_mistake() {
    kubectl create configmap precious && wait_until is_restorable /blue/configmaps/default/precious &&
        kubectl delete configmap precious && wait_until is_backed_up "$(revision)" && stop_apiserver
}
check_restored_tenant() {
    export ETCDCTL_ENDPOINTS=https://10.0.0.4:2379
    start_store 4 && start_tenant && kubectl get configmap precious && has_no_keys /green/ &&
        etcd-rs-ctl quota list | grep ^/blue/ && stop_apiserver
}
