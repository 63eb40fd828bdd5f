# Three members, in any namespace. Clients use http://oarlock-client:2379.
#
# There is no TLS, and there are no users. Every pod of the namespace can read and change all keys, and so can all others
# if the network enforces no policies. docs/operate/containers.md has the procedures.
apiVersion: v1
kind: Service
metadata:
  name: oarlock
  labels:
    app.kubernetes.io/name: oarlock
spec:
  clusterIP: None
  # The members must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: oarlock
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: metrics, port: 2381}
---
apiVersion: v1
kind: Service
metadata:
  name: oarlock-client
  labels:
    app.kubernetes.io/name: oarlock
spec:
  selector:
    app.kubernetes.io/name: oarlock
  ports:
    - {name: client, port: 2379}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: oarlock
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: oarlock
  policyTypes: [Ingress]
  ingress:
    # Whoever reaches the peer port can get all keys, even with users.
    - ports: [{port: 2380}]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: oarlock
    # The pods of this namespace, and those of any namespace that has this label.
    - ports: [{port: 2379}]
      from:
        - podSelector: {}
        - namespaceSelector:
            matchLabels:
              oarlock-client: "true"
    # The metrics and probes name no key, and Prometheus may run anywhere.
    - ports: [{port: 2381}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: oarlock
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: oarlock
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: oarlock
spec:
  serviceName: oarlock
  # Change this number only by the procedures to grow and to shrink, which also change --initial-cluster.
  replicas: 3
  # No member becomes ready alone, so they must start together. A rollout still restarts one at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: oarlock
  template:
    metadata:
      labels:
        app.kubernetes.io/name: oarlock
    spec:
      automountServiceAccountToken: false
      # A service called etcd would set ETCD_* variables, which the server reads as flags.
      enableServiceLinks: false
      # This includes the 30 s of preStop.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # No node gets a majority. The pod of a drained or deleted node waits instead, since nothing would move it back.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          # For a trial on a single node, delete this line.
          minDomains: 3
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: oarlock
      containers:
        - name: oarlock
          # Load this image into the nodes, or push it to your registry and name it here.
          image: localhost/oarlock:local
          env:
            # Change this to `existing` after the first start. Otherwise three lost volumes make a new, empty cluster.
            - name: ETCD_INITIAL_CLUSTER_STATE
              value: new
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: DOMAIN
              value: oarlock.$(NAMESPACE).svc
          args:
            - --name=$(POD)
            - --self-repair
            - --data-dir=/var/lib/oarlock/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            # The probes have their own port, so that they still work once clients need certificates.
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls=http://$(POD).$(DOMAIN):2379
            - --initial-advertise-peer-urls=http://$(POD).$(DOMAIN):2380
            - "--initial-cluster=\
              oarlock-0=http://oarlock-0.$(DOMAIN):2380,\
              oarlock-1=http://oarlock-1.$(DOMAIN):2380,\
              oarlock-2=http://oarlock-2.$(DOMAIN):2380"
            # 512 MiB. Raise the memory and the volume with it.
            - --quota-backend-bytes=536870912
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # A member without data keeps this port closed while it waits for the others, for up to 15 minutes.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 10
            failureThreshold: 600
          # This passes without a majority, which a restart would not bring back.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          # This passes only for a voter with a majority. Rollouts and the disruption budget rely on that.
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          # A new pod is ready while DNS caches still have its old address, with CoreDNS for up to 30 s. The next pod
          # serves that much longer, or a rollout would lose the majority. `sleep` needs Kubernetes 1.30.
          lifecycle:
            preStop:
              sleep: {seconds: 30}
          resources:
            requests: {cpu: 250m, memory: 1600Mi}
            limits: {memory: 1600Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /var/lib/oarlock}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          # This leaves room for the data that a repair sets aside.
          requests: {storage: 8Gi}
