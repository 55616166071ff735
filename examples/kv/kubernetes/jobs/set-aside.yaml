# This job renames a server's directory, so that the server starts empty. Never run it for the recovered server.
# Follow "Recover from a lost quorum" in docs/guides/kubernetes.md, which fills in the name of the claim.
apiVersion: batch/v1
kind: Job
metadata:
  name: kv-set-aside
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
          command:
            - sh
            - -ec
            - |
              [ ! -e /var/lib/kv/data ] || mv /var/lib/kv/data "/var/lib/kv/old-$(date -u +%Y%m%d-%H%M%S)"
              ls /var/lib/kv
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kv}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-POD}
