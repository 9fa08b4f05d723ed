# The values of the tested releases of the chart. TLS is on by default.
image:
  repository: etcd-rs
  pullPolicy: Never
member:
  spreadBy: ""
auth:
  rootPasswordSecret: root-password
backup:
  keySecret: backup-key
  envSecret: bucket
