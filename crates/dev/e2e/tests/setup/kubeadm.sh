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
: >/etc/kubernetes/manifests/kube-apiserver.yaml

# Stands for the kubelet: runs the command of the manifest, with the program of its image.
kubelet() {
    local manifest=/etc/kubernetes/manifests/etcd.yaml program=etcd
    if [ ! -e $manifest ]; then
        [ -z "${process[pod]:-}" ] || halt pod
    elif [ -z "${process[pod]:-}" ]; then
        if grep -q 'image: .*/etcd:.*-etcd-rs\.' $manifest; then program=etcd-rs; fi
        # shellcheck disable=SC2046 # Each flag is a word.
        serve pod $program $(sed -n 's/^ *- --/--/p' $manifest)
    fi
}
# shellcheck disable=SC2154 # docs.sh sets `line`.
runs() { [ "${line[pod]%% *}" = "$1" ]; }
mv() { command mv "$@" && kubelet; }
scp() { cp "$1" "${2#cp1:}" "$3"; }
# The restore of etcd 3.4 refuses an empty directory.
type -P etcdutl || etcdutl() { rmdir /var/lib/etcd && command etcdctl "$@"; }
kubelet
