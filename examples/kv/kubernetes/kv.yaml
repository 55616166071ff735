# This manifest runs three nodes of kv and a nightly backup. docs/guides/kubernetes.md has the commands.
# The backups need the claim in kv-backups.yaml.

# This headless service gives each pod a DNS name that survives a change of its IP address, such as kv-0.kv-peers.
apiVersion: v1
kind: Service
metadata:
  name: kv-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true # no pod is ready before the pods have found each other
  selector: {app: kv}
  ports:
    - {name: raft, port: 7000}
    - {name: http, port: 8000}
---
# This service routes clients to the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: kv
spec:
  selector: {app: kv}
  ports:
    - {name: http, port: 8000}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kv
spec:
  serviceName: kv-peers
  replicas: 3 # must match the number of addresses in -join
  podManagementPolicy: Parallel # by default kv-1 would wait for kv-0 to be ready, which needs kv-1
  updateStrategy: # a rolling update ignores the disruption budget, so the manual's loop evicts the pods instead
    type: OnDelete
    rollingUpdate: null # without this line, kubectl apply can't change the type of an existing StatefulSet
  selector:
    matchLabels: {app: kv}
  template:
    metadata:
      labels: {app: kv}
    spec:
      terminationGracePeriodSeconds: 75 # covers preStop, 10 s for open requests, a leadership transfer, and 12 s for a hung disk
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway # with three machines or more, choose DoNotSchedule
          labelSelector:
            matchLabels: {app: kv}
      containers:
        - name: kv
          image: registry.example/kv:1
          command:
            - kv
            - -id=$(POD)
            - -data=/var/lib/kv/data
            - -store=wal
            - -raft-addr=:7000
            - -raft-advertise=$(POD).kv-peers:7000
            - -join=kv-0.kv-peers:7000,kv-1.kv-peers:7000,kv-2.kv-peers:7000
            - -http-addr=:8000
            - -http-advertise=$(POD).kv-peers:8000
            - -secret-file=/etc/kv/secret
            - -admin-token-file=/etc/kv/token
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
          ports:
            - {name: raft, containerPort: 7000}
            - {name: http, containerPort: 8000}
          startupProbe: # the HTTP port opens only after the snapshot is restored, which may take an hour
            httpGet: {path: /raft/metrics, port: http}
            periodSeconds: 2
            failureThreshold: 1800
          livenessProbe: # /raft/ready is not used here: it fails on all pods without a majority, and restarts don't help
            httpGet: {path: /raft/metrics, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe: # three failed probes take longer than an election
            httpGet: {path: /raft/ready, port: http}
            periodSeconds: 2
            failureThreshold: 3
          lifecycle:
            # This wait puts 35 s between pods: DNS caches may keep the old address of the previous pod for 30 s. It also lets every
            # machine remove this pod from the service.
            preStop:
              sleep: {seconds: 35}
          resources:
            requests: {cpu: 250m, memory: 1Gi} # the whole state is in memory
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kv}
            - {name: credentials, mountPath: /etc/kv, readOnly: true}
      volumes:
        - name: credentials
          projected:
            sources:
              - secret: {name: kv-admin} # the file token
              - secret: {name: kv-raft} # the file secret, which the jobs have too
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
---
# This budget makes each eviction, for a rollout or the drain of a machine, wait until the other pods are ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kv
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: kv}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: kv-backup
spec:
  schedule: "17 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 6
      podFailurePolicy: # on a full claim, each retry would delete one more backup
        rules:
          - {action: FailJob, onExitCodes: {operator: In, values: [3]}}
      activeDeadlineSeconds: 14400 # a hung job must not block the next backup
      template:
        metadata:
          labels: {app: kv-backup} # the label differs from the nodes', or this pod would receive their requests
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
            - name: backup
              image: registry.example/kv:1
              command:
                - kv-backup # deploy/kv-backup says what it keeps and deletes
                - /backups
                - "14" # the number of backups to keep
                - kv-0.kv-peers:7000 # the Raft port is encrypted, and the HTTP port is not
                - kv-1.kv-peers:7000
                - kv-2.kv-peers:7000
              env:
                - {name: RAFTCTL_TLS, value: /etc/kv/secret}
              securityContext:
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: raftctl, mountPath: /etc/kv, readOnly: true}
          volumes:
            - name: backups
              persistentVolumeClaim: {claimName: kv-backups}
            - name: raftctl
              secret: {secretName: kv-raft}
