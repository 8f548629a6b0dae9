# Generated from deploy/helm by make generate. Do not edit it here; docs/reference/helm.md explains how to use it.
---
# Source: pontoon/templates/policies.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: pontoon
  labels: {"app.kubernetes.io/instance":"pontoon","app.kubernetes.io/name":"pontoon"}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: "pontoon", app.kubernetes.io/instance: "pontoon"}
  policyTypes: [Ingress]
  ingress: # only members can reach the peer port; an empty "from" allows all sources
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: "pontoon", app.kubernetes.io/instance: "pontoon"}
    - ports: [{port: 9121}, {port: 2379}]
      from: []
    - ports: [{port: 9122}]
      from: []

---
# Source: pontoon/templates/policies.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pontoon
  labels: {"app.kubernetes.io/instance":"pontoon","app.kubernetes.io/name":"pontoon"}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: "pontoon", app.kubernetes.io/instance: "pontoon"}
---
# Source: pontoon/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: pontoon
  labels: {"app.kubernetes.io/instance":"pontoon","app.kubernetes.io/name":"pontoon"}
spec: # for clients: any member can serve them
  type: ClusterIP
  selector: {app.kubernetes.io/name: "pontoon", app.kubernetes.io/instance: "pontoon"}
  ports:
    - {name: clients, port: 9121}
    - {name: etcd, port: 2379}
---
# Source: pontoon/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: pontoon-members
  labels: {"app.kubernetes.io/instance":"pontoon","app.kubernetes.io/name":"pontoon"}
spec: # one host name for each member
  clusterIP: None
  publishNotReadyAddresses: true # members are not ready until they have found the others
  selector: {app.kubernetes.io/name: "pontoon", app.kubernetes.io/instance: "pontoon"}
  ports: [{name: peers, port: 12379}, {name: health, port: 9122}]

---
# Source: pontoon/templates/statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pontoon
  labels: {"app.kubernetes.io/instance":"pontoon","app.kubernetes.io/name":"pontoon"}
spec:
  replicas: 3
  serviceName: pontoon-members
  # By default, the second pod starts when the first is ready, but the first waits for the second.
  podManagementPolicy: Parallel
  ordinals: {start: 1} # member IDs start at 1
  selector:
    matchLabels: {app.kubernetes.io/name: "pontoon", app.kubernetes.io/instance: "pontoon"}
  template:
    metadata:
      labels: {"app.kubernetes.io/instance":"pontoon","app.kubernetes.io/name":"pontoon"}
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false # Pontoon does not use the Kubernetes API
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 60 # includes preStop
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/instance: pontoon
                app.kubernetes.io/name: pontoon
            topologyKey: kubernetes.io/hostname
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: "pontoon", app.kubernetes.io/instance: "pontoon"}
      containers:
        - name: pontoon
          image: "localhost/pontoon:0.3.0"
          imagePullPolicy: IfNotPresent
          resources: {"limits":{"memory":"1Gi"},"requests":{"cpu":"500m","memory":"1Gi"}}
          securityContext: {"allowPrivilegeEscalation":false,"capabilities":{"drop":["ALL"]},"readOnlyRootFilesystem":true}
          resizePolicy: # a member reads its memory limit only when it starts
            - {resourceName: memory, restartPolicy: RestartContainer}
          args:
            - --cluster=https://pontoon-1.pontoon-members:12379,https://pontoon-2.pontoon-members:12379,https://pontoon-3.pontoon-members:12379
            - --allowed-hosts=pontoon,pontoon.$(NAMESPACE),pontoon.$(NAMESPACE).svc,pontoon.$(NAMESPACE).svc.cluster.local,pontoon-members,pontoon-members.$(NAMESPACE),pontoon-members.$(NAMESPACE).svc,pontoon-members.$(NAMESPACE).svc.cluster.local,$(POD).pontoon-members,$(POD).pontoon-members.$(NAMESPACE),$(POD).pontoon-members.$(NAMESPACE).svc,$(POD).pontoon-members.$(NAMESPACE).svc.cluster.local
            # Some volumes are world-writable, which a member accepts only if they are a separate file system.
            - --data-dir=/data/member
            - --listen-health=:9122
            - --listen-etcd=:2379
            - --backup-every=4h
            - --backup-keep=7
            # Only a lost volume replaces a member. A pod that stops never changes the members.
            - --replace
          env: # the commands in "kubectl exec" use these variables, too
            - {name: PONTOON_ID, valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - name: PONTOON_ADVERTISE_CLIENT
              value: https://$(POD).pontoon-members.$(NAMESPACE).svc.cluster.local:9121
            - name: PONTOON_ENDPOINTS # this pod comes first, because DNS may still have its old address
              value: https://localhost:9121,https://pontoon-1.pontoon-members:9121,https://pontoon-2.pontoon-members:9121,https://pontoon-3.pontoon-members:9121
            - {name: PONTOON_SECRET_FILE, value: /secret/cluster.secret}
          ports:
            - {name: clients, containerPort: 9121}
            - {name: etcd, containerPort: 2379}
            - {name: peers, containerPort: 12379}
            - {name: health, containerPort: 9122}
          # The client port responds even while a member is waiting for the others.
          startupProbe:
            httpGet: {path: /livez, port: clients, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 300 # loading the data can take minutes
          livenessProbe:
            httpGet: {path: /livez, port: clients, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: clients, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 4
          # Clients may still be routed to this pod for some seconds. Also, the pod that was restarted before this one
          # has a new address, and DNS may cache the old one for 30 s. Until then, the quorum can depend on this member.
          lifecycle: {preStop: {sleep: {seconds: 30}}}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes: # 288 is the mode 0440
        - {name: secret, secret: {secretName: "pontoon", defaultMode: 288}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
