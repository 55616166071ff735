# This claim holds the nightly backups, and deleting it deletes them all. It is no part of kv.yaml, so that it outlasts
# "kubectl delete -f kv.yaml", as the volumes of the servers do.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: kv-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 30Gi}
