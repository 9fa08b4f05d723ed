apiVersion: v2
name: etcd-rs
description: A cluster of etcd-rs whose members join and replace themselves.
version: 0.3.0
# The tag of the image that `make dist` builds.
appVersion: 3.7.1-etcd-rs.0.3.0
kubeVersion: ">=1.25.0-0"
