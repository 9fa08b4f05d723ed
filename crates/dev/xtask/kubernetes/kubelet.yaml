apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication:
  x509:
    clientCAFile: /etc/kubernetes/pki/ca.crt
authorization:
  mode: AlwaysAllow
clusterDomain: cluster.local
clusterDNS: [10.0.0.100]
featureGates:
  KubeletInUserNamespace: true
# The swap space and the disk belong to the machine, so the kubelet must not act on them.
failSwapOn: false
localStorageCapacityIsolation: false
imageGCHighThresholdPercent: 100
evictionHard:
  memory.available: 0%
