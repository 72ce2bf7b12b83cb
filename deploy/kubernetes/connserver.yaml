# A three-node ConnServer cluster. See docs/servers.md for usage.
apiVersion: v1
kind: ConfigMap
metadata:
  name: connserver
  namespace: connserver
data:
  cluster.toml: |
    [cluster]
    name = "demo"

    # Each node is named after its pod. The host is the pod's fully qualified name, which the pod itself also resolves.
    [[nodes]]
    name = "connserver-0"
    host = "connserver-0.nodes.connserver.svc.cluster.local"
    gateways = ["[::]:9000"]

    [[nodes]]
    name = "connserver-1"
    host = "connserver-1.nodes.connserver.svc.cluster.local"
    gateways = ["[::]:9000"]

    [[nodes]]
    name = "connserver-2"
    host = "connserver-2.nodes.connserver.svc.cluster.local"
    gateways = ["[::]:9000"]

    [limits]
    worker_memory_mb = 256       # four workers and the write-ahead log must fit within the pod's memory limit

    [replication]
    wal_max_bytes = 268435456    # also limits the memory used by the write-ahead log

    [auth]
    provider = "hmac"

    # To run your own game instead, add it to the image, and replace [auth] and [[plugins]] with
    # the [auth], [gateway] and [[plugins]] of its cluster.toml.
    [[plugins]]
    path = "plugins/chat"

    [[plugins]]
    path = "plugins/world"
---
# The Service for clients, which can connect to any gateway.
apiVersion: v1
kind: Service
metadata:
  name: connserver
  namespace: connserver
spec:
  type: LoadBalancer
  ipFamilyPolicy: PreferDualStack # IPv4 and IPv6, if the cluster has both
  externalTrafficPolicy: Local    # preserves client addresses, which the per-address connection limit needs
  selector:
    app: connserver
  ports:
    - name: clients
      port: 9000
---
# A headless Service that gives each node a DNS name. Nodes must reach each other to become ready, so the names are
# published before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: nodes
  namespace: connserver
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: connserver
    part: node
  ports:
    - name: gossip
      port: 9400
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: connserver
  namespace: connserver
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: connserver
      part: node
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: connserver
  namespace: connserver
spec:
  serviceName: nodes
  replicas: 3                    # must equal the number of [[nodes]]
  podManagementPolicy: Parallel  # a new cluster starts only when all its nodes are running
  updateStrategy:
    type: OnDelete               # to upgrade, delete one pod at a time; see docs/upgrades.md
  selector:
    matchLabels:
      app: connserver
      part: node
  template:
    metadata:
      labels:
        app: connserver
        part: node
    spec:
      terminationGracePeriodSeconds: 60  # a graceful shutdown takes up to 55 seconds
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch  # otherwise every start opens the private files to the group
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway  # use DoNotSchedule if you have at least three machines
          labelSelector:
            matchLabels:
              app: connserver
              part: node
      containers:
        - name: node
          image: registry.example.com/connserver:1  # your pushed image, with a new tag for each build
          env:
            - name: CS_NODE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: CS_CLUSTER_SECRET_FILE
              value: /run/secrets/connserver/cluster
            - name: CS_DSN_FILE
              value: /run/secrets/connserver/dsn
            - name: CS_AUTH_SECRET_FILE
              value: /run/secrets/connserver/auth
          ports:
            - name: clients
              containerPort: 9000
            - name: gossip
              containerPort: 9400
            - name: metrics
              containerPort: 9390
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics
            initialDelaySeconds: 30
            failureThreshold: 60   # ten minutes, because a restart does not fix a plugin that crashes its workers
          resources:
            requests:
              cpu: "1"
              memory: 2Gi
            limits:
              memory: 2Gi
          volumeMounts:
            - name: state
              mountPath: /var/lib/connserver
            - name: configuration
              mountPath: /etc/connserver/cluster.toml
              subPath: cluster.toml
            - name: secrets
              mountPath: /run/secrets/connserver
              readOnly: true
      volumes:
        - name: configuration
          configMap:
            name: connserver
        - name: secrets
          secret:
            secretName: connserver
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
