# workers.yaml with two processes per pod, which listen on ephemeral ports. See docs/kubernetes.md.
apiVersion: v1
kind: Service
metadata:
  name: gossip
spec:
  # The name resolves to the addresses of all pods.
  clusterIP: None
  # A pod is ready only after it has joined, so the first one must be able to find itself.
  publishNotReadyAddresses: true
  selector: {app: worker}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: worker
spec:
  replicas: 3
  # A probe reaches only one of a pod's processes. This lets the other one load before an old pod starts to drain.
  minReadySeconds: 25
  strategy:
    # An old pod starts to drain only when a new one has loaded its shards.
    rollingUpdate: {maxSurge: 25%, maxUnavailable: 0}
  selector:
    matchLabels: {app: worker}
  template:
    metadata:
      labels: {app: worker}
    spec:
      # As PID 1, the program would lose a SIGTERM that arrives before it has installed its handler.
      shareProcessNamespace: true
      automountServiceAccountToken: false
      # fsGroup makes the key file readable without root.
      securityContext: {runAsUser: 7946, runAsGroup: 7946, fsGroup: 7946}
      # Each pod has a vote, so jobs wait for replacements if one lost node had half of the pods.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: worker}
          # Spreads each revision by itself, because the old pods of a rollout are about to go.
          matchLabelKeys: [pod-template-hash]
      # Longer than DRAIN_DEADLINE + a shard's cleanup + --timeout-graceful-shutdown + drain_timeout + leave_timeout.
      # A node shutdown can grant less: see "Spot machines" in docs/kubernetes.md.
      terminationGracePeriodSeconds: 120
      containers:
        - name: worker
          image: registry.example/worker
          # Without the timeout, one open request would keep the pod running until SIGKILL.
          command: [uvicorn, "worker:app", --host=0.0.0.0, --port=8080, --no-access-log, --timeout-graceful-shutdown=15, --workers=2]
          env:
            # join_timeout outlasts a DNS cache that holds stale addresses for 30 s.
            - name: GOSSIP_URL
              value: gossip://gossip/prod?join_timeout=45&keys=/etc/gossip/prod.keys
            # Longer than a new pod needs to start and join. Use 0 in a StatefulSet, or with the Recreate strategy.
            - {name: DRAIN_WAIT, value: "20"}
            # Longer than DRAIN_WAIT plus the time to move the shards. Those that remain are then all cancelled.
            - {name: DRAIN_DEADLINE, value: "90"}
          # Suspends the liveness probe while the program starts.
          startupProbe:
            httpGet: {path: /live, port: 8080}
            periodSeconds: 2
            failureThreshold: 45
          readinessProbe:
            httpGet: {path: /ready, port: 8080}
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /live, port: 8080}
            timeoutSeconds: 5
          volumeMounts:
            - {name: keys, mountPath: /etc/gossip, readOnly: true}
      volumes:
        - name: keys
          secret: {secretName: gossip-keys, defaultMode: 0440}
---
# Draining a machine evicts the next worker only when the previous one's replacement is ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: worker
spec:
  maxUnavailable: 1
  # Workers that wait for a seed are not ready, and would otherwise block the drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app: worker}
