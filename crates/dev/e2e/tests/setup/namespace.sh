# Deletes a namespace under a real API server with its controllers, and restores it from a backup and from a snapshot.
# $KUBERNETES is the directory of the Kubernetes servers. STORE=etcd and SETTLE=60 repeat the test on etcd, with a longer look.
set -euxo pipefail
ip link set lo up
ip address add 10.0.0.1/32 dev lo
export ETCDCTL_DIAL_TIMEOUT=1m ETCDCTL_COMMAND_TIMEOUT=1m

serve() { setpriv --pdeathsig KILL "${@:2}" >"$1.log" 2>&1 & } # NAME COMMAND...
wait_until() { # COMMAND...
    local deadline=$((SECONDS + 180))
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || { tail ./*.log >&2 && return 1; }
        sleep 1
    done
}
kubectl() { HOME=$PWD "$KUBECTL" --kubeconfig kubeconfig "$@"; }

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=api -addext subjectAltName=IP:10.0.0.1 \
    -keyout api.key -out api.crt
echo 'token,admin,admin,system:masters' >tokens
cat >kubeconfig <<END
current-context: test
contexts: [{name: test, context: {cluster: test, user: admin}}]
clusters: [{name: test, cluster: {server: "https://10.0.0.1:6443", certificate-authority: api.crt}}]
users: [{name: admin, user: {token: token}}]
END
cat >encryption.yaml <<END
apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources: [{resources: [secrets], providers: [{aescbc: {keys: [{name: one, secret: $(openssl rand -base64 32)}]}}]}]
END
serve store "${STORE:-etcd-rs}"
wait_until etcd-rs-ctl endpoint health
serve apiserver "$KUBERNETES/kube-apiserver" --etcd-servers=http://127.0.0.1:2379 --{bind,advertise}-address=10.0.0.1 \
    --{tls-cert,service-account-key}-file=api.crt --{tls-private-key,service-account-signing-key}-file=api.key \
    --token-auth-file=tokens --service-account-issuer=https://issuer.invalid --service-cluster-ip-range=10.96.0.0/24 \
    --endpoint-reconciler-type=none --encryption-provider-config=encryption.yaml
wait_until kubectl get namespace default
kubectl create --filename - <<END
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: apps.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: apps, kind: App}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]
END
wait_until kubectl get apps
serve controllers "$KUBERNETES/kube-controller-manager" --kubeconfig=kubeconfig --leader-elect=false --secure-port=0 \
    --kube-api-qps=200

fill() { # NAMESPACE
    local uid
    kubectl create namespace "$1"
    uid=$(kubectl create --namespace "$1" --output 'jsonpath={.metadata.uid}' --filename - \
        <<<'{"apiVersion": "example.com/v1", "kind": "App", "metadata": {"name": "web"}, "spec": {"size": 3}}')
    local owned="{name: web, ownerReferences: [{apiVersion: example.com/v1, kind: App, name: web, uid: $uid}]}"
    kubectl create --namespace "$1" --filename - <<END
apiVersion: v1
kind: List
items:
- apiVersion: apps/v1
  kind: Deployment
  metadata: $owned
  spec:
    replicas: 2
    selector: {matchLabels: {app: web}}
    template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: nginx}]}}
- {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {type: NodePort, selector: {app: web}, ports: [{port: 80}]}}
- {apiVersion: v1, kind: Secret, metadata: $owned, stringData: {password: of-$1}}
- {apiVersion: v1, kind: Secret, metadata: {name: other}, stringData: {token: of-$1}}
- apiVersion: v1
  kind: PersistentVolume
  metadata: {name: $1}
  spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /none}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: data}
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, volumeName: $1}
END
}
runs() { # NAMESPACE
    [ "$(kubectl get --namespace "$1" pods,endpointslices --output name | wc -l)" = 3 ] &&
        [ "$(kubectl get --namespace "$1" pv/"$1" pvc/data --output 'jsonpath={..phase}')" = 'Bound Bound' ]
}
contents() { # NAMESPACE
    kubectl get --namespace "$1" apps,deployments,replicasets,services,secrets,pvc,serviceaccounts \
        --output 'jsonpath={range .items[*]}{.kind} {.metadata.name} {.metadata.uid} {.spec} {.data}{"\n"}{end}'
}
revisions() {
    etcd-rs-ctl get --prefix /registry/ --keys-only -w fields | grep -v /events/ |
        grep --after-context=2 --no-group-separator '^"Key" : ".*/shop2[/"]'
}
is_saved() {
    local revision
    revision=$(etcd-rs-ctl get /registry/namespaces/shop2 -w fields | awk '$1 == "\"Revision\"" { print $3 }')
    wait_until etcd-rs-ctl backup export share --to-revision "$revision" probe.db >&2 && echo "$revision"
}
restore() { # ARGUMENT...
    etcd-rs-ctl backup restore-keys "$@" --namespace shop --yes >&2
    wait_until runs shop
    # The garbage collector gets this long to find an object without its owner.
    sleep "${SETTLE:-3}"
    contents shop | diff shop.before -
    revisions | diff shop2.before -
}

serve backup etcd-rs-ctl backup run share --interval 200ms
fill shop2
fill shop
wait_until runs shop2
wait_until runs shop
contents shop >shop.before
etcd-rs-ctl snapshot save snapshot.db
is_saved

kubectl delete namespace shop --wait=false
terminating=$(is_saved)
kubectl wait --for=delete namespace/shop --timeout=3m
revisions >shop2.before
if etcd-rs-ctl backup restore-keys share --to-revision "$terminating" --namespace shop --yes 2>refusal; then exit 1; fi
restore share --to-revision "$(sed -n 's/^The last point before its deletion is revision \([0-9]*\).*/\1/p' refusal)"

kubectl delete namespace shop --timeout=3m
restore snapshot.db
