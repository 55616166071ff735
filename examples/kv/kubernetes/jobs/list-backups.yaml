# This job lists the nightly backups.
# Follow "Restore a backup" in docs/guides/kubernetes.md.
apiVersion: batch/v1
kind: Job
metadata:
  name: kv-list-backups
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
          command: [ls, -l, /backups]
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: backups, mountPath: /backups, readOnly: true}
      volumes:
        - name: backups
          persistentVolumeClaim: {claimName: kv-backups}
