# Additional stateless gateways, for more clients than the nodes' own gateways can serve.
# Each copies the game's web files from a node into /tmp, and becomes ready when it has them.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: gateways
  namespace: connserver
spec:
  replicas: 2
  selector:
    matchLabels:
      app: connserver
      part: gateway
  template:
    metadata:
      labels:
        app: connserver
        part: gateway
    spec:
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
      containers:
        - name: gateway
          image: registry.example.com/connserver:1  # your pushed image, with a new tag for each build
          args: [gateway, --join, nodes.connserver.svc.cluster.local, --listen, "[::]:9000"]
          env:
            - name: CS_CLUSTER_SECRET_FILE
              value: /run/secrets/connserver/cluster
            - name: CS_AUTH_SECRET_FILE
              value: /run/secrets/connserver/auth
          ports:
            - name: clients
              containerPort: 9000
          readinessProbe:
            httpGet:
              path: /healthz     # 503 while its clients should use another gateway
              port: clients
          resources:
            requests:
              cpu: "1"
              memory: 512Mi
            limits:
              memory: 512Mi
          volumeMounts:
            - name: secrets
              mountPath: /run/secrets/connserver
              readOnly: true
            - name: temporary
              mountPath: /tmp
      volumes:
        - name: temporary
          emptyDir: {}
        - name: secrets
          secret:
            secretName: connserver
            defaultMode: 0440
