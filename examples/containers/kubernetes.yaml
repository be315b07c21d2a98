# Three nodes in Kubernetes. Make their secret once, and then the rest:
#
#   openssl rand -hex 32 | kubectl create secret generic nebula --from-file=secret=/dev/stdin
#   kubectl apply -f kubernetes.yaml
#
# In the namespace `default`, clients connect to nebula-0.nebula.default.svc:7001, and likewise to nebula-1 and nebula-2: the nodes'
# certificates have these names.
apiVersion: v1
kind: Service
metadata:
  name: nebula
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # the nodes have to find each other before they are ready
  selector: {app: nebula}
  ports:
    - {name: gossip, port: 5001, protocol: UDP}
    - {name: raft, port: 6001}
    - {name: clients, port: 7001}
    - {name: http, port: 8001}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: nebula
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: nebula}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: nebula
spec:
  serviceName: nebula
  replicas: 3
  podManagementPolicy: Parallel  # a new cluster forms only when all nodes are there
  selector:
    matchLabels: {app: nebula}
  template:
    metadata:
      labels: {app: nebula}
    spec:
      enableServiceLinks: false  # else Kubernetes sets variables such as NEBULA_PORT, which are settings of the node
      automountServiceAccountToken: false  # a node never calls the Kubernetes API
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch  # otherwise the kubelet visits every segment file at each start
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule  # two nodes on one machine fail together
          minDomains: 3  # a pod waits while its machine is drained. With fewer than three machines, remove this line
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app: nebula}
      containers:
        - name: nebula
          image: nebula  # the name under which your registry has the image
          env:
            - name: NEBULA_ID
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: NEBULA_HOST
              value: "0.0.0.0"
            - name: NEBULA_PEERS
              value: "nebula-0:nebula-0.nebula:5001,nebula-1:nebula-1.nebula:5001,nebula-2:nebula-2.nebula:5001"
            - name: NEBULA_ADVERTISE
              value: "$(NEBULA_ID).nebula.$(NAMESPACE).svc:7001"
            - name: NEBULA_LISTEN_HTTP
              value: "tcp:8001:interface=0.0.0.0"
            - name: NEBULA_SECRET_FILE
              value: "/etc/nebula/secret"
            # For tiered storage, add the key s3.env to the secret, and set:
            # - {name: NEBULA_TIER, value: "s3://BUCKET/PREFIX"}
            # - {name: NEBULA_TIER_KEYS_FILE, value: /etc/nebula/s3.env}
          startupProbe:  # recovering many partitions may take minutes
            httpGet: {path: /healthz, port: 8001, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 360
          readinessProbe:
            httpGet: {path: /readyz, port: 8001, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: 8001, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 2Gi}  # the page cache counts too, and serves recent records
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/nebula}
            - {name: secret, mountPath: /etc/nebula}
      volumes:
        - name: secret
          secret: {secretName: nebula, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: nebula-backup
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 20Gi}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: nebula-backup
spec:
  schedule: "17 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels: {app: nebula-backup}  # not `nebula`, which the service and the disruption budget select
        spec:
          restartPolicy: Never
          enableServiceLinks: false
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: nebula
              # For a bucket, replace the directory by: s3://BUCKET/PREFIX --s3-keys-file /etc/nebula/s3.env
              command: [sh, -ec, "nebula login /etc/nebula/secret; exec nebula backup create /backup/nebula --keep 24"]
              env:
                - name: NAMESPACE
                  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
                - name: NEBULA_BROKERS
                  value: "nebula-0.nebula.$(NAMESPACE).svc:7001,nebula-1.nebula.$(NAMESPACE).svc:7001,nebula-2.nebula.$(NAMESPACE).svc:7001"
              resources:
                requests: {cpu: 200m, memory: 256Mi}
                limits: {memory: 1Gi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: home, mountPath: /var/lib/nebula}
                - {name: backup, mountPath: /backup}
                - {name: secret, mountPath: /etc/nebula}
          volumes:
            - {name: home, emptyDir: {medium: Memory}}  # for the credentials that `nebula login` saves
            - {name: backup, persistentVolumeClaim: {claimName: nebula-backup}}
            - name: secret
              secret: {secretName: nebula, defaultMode: 0440}
