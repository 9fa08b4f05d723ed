# kubeadm only makes the certificates and the administrator's kubeconfig.
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint:
  advertiseAddress: 10.0.0.100
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
# Without a version, kubeadm would ask the internet for the newest one.
kubernetesVersion: v1.34.0
encryptionAlgorithm: ECDSA-P256
