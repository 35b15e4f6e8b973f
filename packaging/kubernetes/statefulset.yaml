# Three pods, each with a meta server and two data nodes. Push an image of packaging/docker/Dockerfile, name it below, and run:
#   kubectl create secret generic capstan --from-literal=secret="$(openssl rand -hex 32)" --from-literal=password=change-me
#   kubectl apply -f statefulset.yaml
#   kubectl exec capstan-0 -- capstan status
# Any client connects to capstan-gateway:6379, and a cluster client to capstan:7000. Do not scale it: the list of machines is fixed.
apiVersion: v1
kind: Service
metadata:
  name: capstan
spec:
  clusterIP: None
  # No pod gets ready before it reaches the others.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: capstan
  ports:
    - name: client
      port: 7000
    - name: meta
      port: 7050
---
apiVersion: v1
kind: Service
metadata:
  name: capstan-gateway
spec:
  selector:
    app.kubernetes.io/name: capstan
  ports:
    - name: gateway
      port: 6379
      targetPort: gateway
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: capstan
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: capstan
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: capstan
spec:
  serviceName: capstan
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: capstan
  template:
    metadata:
      labels:
        app.kubernetes.io/name: capstan
    spec:
      # SIGTERM hands primaries over, which can take 80 s. The time of the preStop hook counts too.
      terminationGracePeriodSeconds: 125
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        # On OpenShift, remove these three.
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: capstan
      containers:
        - name: capstan
          image: registry.example/capstan:0.7.0
          args: [machine, "capstan-0.capstan,capstan-1.capstan,capstan-2.capstan", --dir, /data]
          env:
            - name: CAPSTAN_SECRET_FILE
              value: /run/secrets/capstan/secret
            - name: CAPSTAN_REQUIREPASS
              valueFrom:
                secretKeyRef:
                  name: capstan
                  key: password
            # For each of the two data nodes. Leave room below the memory limit for buffers and full syncs.
            - name: CAPSTAN_MAXMEMORY
              value: 1gb
            # /metrics, /healthz and /readyz of the data nodes on 9300 and 9301, and of the meta server on 9350.
            - name: CAPSTAN_METRICS_PORT
              value: "9300"
            # For the subcommands that are run in the pod.
            - name: CAPSTAN_META
              value: capstan-0.capstan:7050,capstan-1.capstan:7050,capstan-2.capstan:7050
          ports:
            - name: client
              containerPort: 7000
            - name: meta
              containerPort: 7050
            - name: gateway
              containerPort: 29000
            - name: metrics-1
              containerPort: 9300
            - name: metrics-2
              containerPort: 9301
            - name: metrics-meta
              containerPort: 9350
          # New clients of the gateway arrive until every proxy has learned that the pod has left the Service.
          lifecycle:
            preStop:
              exec:
                command: [sleep, "5"]
          # A rolling update goes on to the next pod only when the whole cluster is healthy. As a readiness probe this would
          # make every pod unready whenever one is down. Full nodes do not stop it, since it may be what raises their limits.
          startupProbe:
            exec:
              command: [capstan, status, --check, --ignore-limits]
            periodSeconds: 5
            timeoutSeconds: 15
            # A day: restarting a pod that waits for the others does not help.
            failureThreshold: 17280
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics-1
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics-1
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests:
              cpu: "2"
              memory: 4Gi
            limits:
              cpu: "2"
              memory: 4Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
            - name: secret
              mountPath: /run/secrets/capstan
              readOnly: true
      volumes:
        - name: secret
          secret:
            secretName: capstan
            defaultMode: 0400
            items:
              - key: secret
                path: secret
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi
