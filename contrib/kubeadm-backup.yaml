# A continuous backup of the stacked store of a kubeadm cluster; see docs/kubeadm.md. Replace IMAGE with that of etcd-rs.
#
# The secret etcd-rs-backup has the variable BACKUP, which names the location, and the bucket's credentials. The secret
# etcd-rs-backup-key has the file backup.key.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: etcd-rs-backup
  namespace: kube-system
spec:
  replicas: 1
  # Two pods on one host would need the same port.
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: etcd-rs-backup}
  template:
    metadata:
      labels: {app.kubernetes.io/name: etcd-rs-backup}
    spec:
      # The backup reads the member of its own host, and moves if that host is lost.
      hostNetwork: true
      nodeSelector: {node-role.kubernetes.io/control-plane: ""}
      tolerations:
      - {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
      priorityClassName: system-cluster-critical
      automountServiceAccountToken: false
      containers:
      - name: backup
        image: IMAGE
        command:
        - etcd-rs-ctl
        - backup
        - run
        - $(BACKUP)
        - --endpoints=https://127.0.0.1:2379
        - --cacert=/etc/etcd/ca.crt
        - --cert=/etc/etcd/client.crt
        - --key=/etc/etcd/client.key
        - --key-file=/etc/backup/backup.key
        - --retention=7d
        - --listen-metrics=127.0.0.1:2382
        envFrom:
        - secretRef: {name: etcd-rs-backup}
        readinessProbe:
          httpGet: {host: 127.0.0.1, path: /readyz, port: 2382}
          periodSeconds: 5
          timeoutSeconds: 15
        resources:
          requests: {cpu: 20m, memory: 128Mi}
        # Only root can read kubeadm's keys.
        securityContext:
          allowPrivilegeEscalation: false
          capabilities: {drop: [ALL]}
          readOnlyRootFilesystem: true
          runAsUser: 0
          seccompProfile: {type: RuntimeDefault}
        # Single files keep the key of etcd's CA out of the pod.
        volumeMounts:
        - {name: ca, mountPath: /etc/etcd/ca.crt, readOnly: true}
        - {name: cert, mountPath: /etc/etcd/client.crt, readOnly: true}
        - {name: key, mountPath: /etc/etcd/client.key, readOnly: true}
        - {name: backup-key, mountPath: /etc/backup, readOnly: true}
        - {name: tmp, mountPath: /tmp}
      volumes:
      - {name: ca, hostPath: {path: /etc/kubernetes/pki/etcd/ca.crt, type: File}}
      - {name: cert, hostPath: {path: /etc/kubernetes/pki/etcd/healthcheck-client.crt, type: File}}
      - {name: key, hostPath: {path: /etc/kubernetes/pki/etcd/healthcheck-client.key, type: File}}
      - {name: backup-key, secret: {secretName: etcd-rs-backup-key}}
      - {name: tmp, emptyDir: {}}
