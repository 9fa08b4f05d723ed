# Makes the shell of docs.sh a control plane host for docs/kubeadm.md. $1 is kubeadm, which writes the certificates and
# the manifest of etcd. There is no API server.
mkdir etc
cp /etc/passwd /etc/hosts etc/
mount --bind etc /etc
cat >kubeadm.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 10.0.0.1}
nodeRegistration: {name: cp1, criSocket: "unix://$PWD/none"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $("$1" version --output=short)
encryptionAlgorithm: ECDSA-P256
etcd:
  local:
    imageTag: $(command etcd --version | sed -n 's/^etcd Version: //p')
END
# shellcheck disable=SC2086 # A phase has two words.
for phase in 'certs all' 'etcd local'; do "$1" init phase $phase --config kubeadm.yaml; done

# Stands for the kubelet: runs the command of the manifest, with etcd-rs as its image.
kubelet() {
    local manifest=/etc/kubernetes/manifests/etcd.yaml
    [ -z "${process[pod]:-}" ] || halt pod
    # shellcheck disable=SC2046 # Each flag is a word.
    [ ! -e $manifest ] || serve pod etcd-rs $(sed -n 's/^ *- --/--/p' $manifest)
}
mv() { command mv "$@" && kubelet; }
sed() { command sed "${@/\/usr\/local\/share\/etcd-rs/$ROOT/contrib}"; }

# Runs the command of the backup's manifest, with the files that it mounts.
kubectl() {
    case $* in
        apply*) cat >applied.yaml ;;
        *rollout*)
            mkdir /etc/etcd /etc/backup
            ln -s "$PWD/backup.key" /etc/backup/
            local name path
            for name in ca cert key; do
                path=$(sed -n "s/.*{name: $name, mountPath: \([^,]*\),.*/\1/p" applied.yaml)
                ln -s "$(sed -n "s/.*{name: $name, hostPath: {path: \([^,]*\),.*/\1/p" applied.yaml)" "$path"
            done
            # shellcheck disable=SC2046 # Each argument is a word.
            serve backup env -i PATH="$PATH" \
                $(sed -n "/command:/,/envFrom:/{s|[$](BACKUP)|$PWD/backups|; s/^ *- //p}" applied.yaml) --interval=200ms
            # The other steps wait for this line in the log of each process.
            echo 'ready to serve client requests' >>logs/backup
            wait_until command curl --silent --fail 127.0.0.1:2382/readyz
            ;;
    esac
}
put_namespace() {
    etcd-rs-ctl put /registry/namespaces/shop '{"apiVersion": "v1", "kind": "Namespace", "metadata": {}}' &&
        etcd-rs-ctl put /registry/secrets/shop/token '{"apiVersion": "v1", "kind": "Secret", "metadata": {}}'
}
is_saved() {
    etcd-rs-ctl backup list backups | grep " to $(etcd-rs-ctl get a -w fields | sed -n 's/^"Revision" : //p')  "
}

# Adds a voter, and stops it.
lose_quorum() {
    local peer=https://127.0.0.1:2480 pki=/etc/kubernetes/pki/etcd
    connect_from_loopback
    etcd-rs-ctl member add cp2 --peer-urls=$peer
    etcd-rs --name cp2 --data-dir cp2 --{listen,initial-advertise}-peer-urls=$peer --initial-cluster-state=existing \
        --initial-cluster="$CLUSTER,cp2=$peer" --{listen,advertise}-client-urls=http://127.0.0.1:2479 \
        --peer-cert-file=$pki/peer.crt --peer-key-file=$pki/peer.key --peer-trusted-ca-file=$pki/ca.crt
    all_ready
    halt cp2
    if ETCDCTL_COMMAND_TIMEOUT=1s command etcd-rs-ctl put a b; then return 1; fi
}
kubelet
