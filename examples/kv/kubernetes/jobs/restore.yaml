# This job replaces the state of the cluster with a backup. All later writes are lost.
# Follow "Restore a backup" in docs/guides/kubernetes.md, which fills in the name of the file.
apiVersion: batch/v1
kind: Job
metadata:
  name: kv-restore
  labels: {app: kv-job}
spec:
  backoffLimit: 0 # the operator reads the log, and decides about a second attempt
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: job
          image: registry.example/kv:1
          command: [raftctl, restore, -yes, /backups/BACKUP, "kv-0.kv-peers:7000", "kv-1.kv-peers:7000", "kv-2.kv-peers:7000"]
          env:
            - {name: RAFTCTL_TLS, value: /etc/kv/secret}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: backups, mountPath: /backups, readOnly: true}
            - {name: raftctl, mountPath: /etc/kv, readOnly: true}
      volumes:
        - name: backups
          persistentVolumeClaim: {claimName: kv-backups}
        - name: raftctl
          secret: {secretName: kv-raft}
