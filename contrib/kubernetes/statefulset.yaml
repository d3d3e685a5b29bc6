# Three raft members. docs/kubernetes.md has the steps, and says how far these files are tested.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
spec:
  serviceName: quorate-peers
  replicas: 3
  # In order, the second pod would wait for the first to be ready, which needs the second.
  # But a plain rolling update then stops a pod even while another is down: apply changes with rollout.sh.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
    spec:
      # Settings and client options are environment variables, so those of other services stay out.
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          # Two members on one machine would fail together, and take the majority with them.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: quorate
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: quorate
      containers:
        - name: quorate
          # Build it from the Dockerfile, push it to your registry, and name it here.
          image: quorate:0.13.0
          args: [serve]
          # `kubectl describe pod` then shows why a member did not start.
          terminationMessagePolicy: FallbackToLogsOnError
          ports:
            - name: api
              containerPort: 5000
          env:
            - name: NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # A file can hold two tokens during a rotation, and changes without a restart.
            - name: CLUSTER_TOKEN_FILE
              value: /etc/quorate/cluster/cluster-token
            # Clients need a token. This is for the commands that you run with `kubectl exec`.
            - name: QUORATE_TOKEN_FILE
              value: /etc/quorate/cluster/cluster-token
            - name: MODE
              value: raft
            # "::" where pods have IPv6 addresses.
            - name: HOST
              value: 0.0.0.0
            - name: PORT
              value: "5000"
            - name: ADVERTISE
              value: $(NODE_ID).quorate-peers.$(POD_NAMESPACE).svc:5000
            - name: PEERS
              value: quorate-peers.$(POD_NAMESPACE).svc:5000
            # Keep it equal to `replicas`.
            - name: EXPECT_NODES
              value: "3"
            - name: DATA_DIR
              value: /data/member
            # The names by which browsers may open the dashboard. Add that of an Ingress.
            # Not quorate.NAMESPACE: with a namespace such as "dev", anybody could register that domain.
            - name: ALLOWED_HOSTS
              value: quorate.$(POD_NAMESPACE).svc,quorate.$(POD_NAMESPACE).svc.cluster.local
            # For the zones of one region: see docs/limits.md#timeouts.
            - name: ELECTION_TIMEOUT_MIN
              value: 300ms
            - name: ELECTION_TIMEOUT_MAX
              value: 600ms
            - name: WRITE_TIMEOUT
              value: 3s
            - name: LOG_FORMAT
              value: json
          # The probes need only a status code, which they get without a token.
          # /health is 200 whatever the other members do, so waiting for them kills no pod. Loading may take 15 minutes.
          startupProbe:
            httpGet:
              path: /health
              port: api
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 450
          livenessProbe:
            httpGet:
              path: /health
              port: api
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # With `sync`, a rolling update stops the next member only after this one has caught up.
          readinessProbe:
            httpGet:
              path: /ready?sync=2s
              port: api
            periodSeconds: 5
            timeoutSeconds: 4
            failureThreshold: 2
          lifecycle:
            # Time for the client service to stop sending connections here.
            preStop:
              sleep:
                seconds: 5
          # The memory limit also sizes the store. A CPU limit would delay heartbeats.
          resources:
            requests:
              cpu: 500m
              memory: 1Gi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
            # The whole directory: a file that is mounted with `subPath` is never updated.
            - name: cluster-token
              mountPath: /etc/quorate/cluster
              readOnly: true
      volumes:
        - name: cluster-token
          secret:
            secretName: quorate
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 5Gi
