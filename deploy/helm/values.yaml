# docs/reference/helm.md explains how to install the chart, and how to operate the cluster.

# No image has been published yet. Build deploy/Dockerfile and push the image to your registry.
image:
  repository: localhost/pontoon
  tag: "" # default: the chart's appVersion
  digest: "" # such as sha256:0123…; takes precedence over the tag
  pullPolicy: IfNotPresent
  pullSecrets: [] # names of Secrets
global:
  imageRegistry: "" # replaces the registry in image.repository; the chart uses no other global values

# The name of the client Service and the StatefulSet. Default: the release name, with "-pontoon" appended unless it
# already contains "pontoon". Set this value before you install the chart: changing it later creates new volumes and an
# empty cluster.
fullnameOverride: ""
# Labels for all objects except the volume claims. app.kubernetes.io/name and app.kubernetes.io/instance are reserved.
commonLabels: {}

# The number of members: 1, 3 or 5. Changing this value does not add or remove members; see
# "Change the number of pods" in docs/reference/helm.md.
members: 3
# Confirms that the surplus members have been removed, so that "helm upgrade" can lower "members".
membersRemoved: false

etcd:
  enabled: true # serve etcd's API on port 2379

service: # the client Service
  type: ClusterIP # or NodePort or LoadBalancer; for external clients, add the Service's host name to tls.extraNames
  annotations: {}

tls:
  # Without TLS, no token is needed by default: anyone who can reach a pod can read and change all data.
  # Set this value before you install the chart.
  enabled: true
  # A Secret that holds the cluster secret (the output of "pontoon secret") under the key cluster.secret. The chart does
  # not generate the cluster secret because the secret would then change whenever the chart is rendered.
  # Default: the name of the client Service.
  existingSecret: ""
  extraNames: [] # host names for the certificates, in addition to those of the Services
  # Gets the client-facing certificate from cert-manager. Members still derive their peer certificates from the
  # cluster secret.
  certManager:
    enabled: false
    issuerRef: {} # such as {name: my-ca, kind: ClusterIssuer}; the issuer must provide ca.crt
clusterDomain: cluster.local

backup:
  enabled: true
  url: "" # s3://BUCKET/PREFIX; default: each member's own volume
  endpoint: "" # URL of the S3 server; default: Amazon S3
  caConfigMap: "" # a ConfigMap with the S3 server's CA certificate in ca.crt; default: the public CAs
  existingSecret: "" # a Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; default: the pod's IAM role
  recipients: [] # public keys from age-keygen; backups are not encrypted if this list is empty
  every: 4h
  keep: 7 # newest backups, in addition to the first one of each of the last seven days

# If all volumes are lost, the new cluster refuses clients until "pontoon restore" has finished, instead of serving an
# empty store. Set this value after the first installation; it has no effect on an existing cluster.
awaitRestore: false

storage: # the chart cannot change these settings after installation
  size: 10Gi
  className: "" # default: the Kubernetes cluster's default storage class

resources: # enough for about 300 MB of keys and values; see "Choose the machines" in docs/deploy.md
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 1Gi}

# Each setting is "required", "preferred" or "none". With "required", a pod stays pending rather than share a node with
# another member or give one zone a majority.
spread:
  nodes: required
  zones: preferred # "required" needs at least three zones
affinity: {} # applies in addition to the "spread" rules
nodeSelector: {}
tolerations: []
priorityClassName: ""
serviceAccountName: ""
podAnnotations: {}
podLabels: {}

# If the platform assigns the IDs, as OpenShift does, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
containerSecurityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# These lists are added to the members' pods unchanged.
extraArgs: [] # such as [--history-bytes=256MiB]
extraEnv: [] # such as [{name: PONTOON_LOG_LEVEL, value: debug}]
extraVolumes: [] # the names data, secret, certificate and backup-ca are reserved
extraVolumeMounts: []
initContainers: []
sidecars: []

disruptionBudget:
  enabled: true # evict at most one member at a time; not used with a single member

networkPolicy:
  enabled: true # only members can reach the peer port
  clients: [] # NetworkPolicyPeers that can reach the client and etcd ports; default: all
  monitoring: [] # NetworkPolicyPeers that can reach the health port; default: all

monitoring:
  serviceMonitor: false # creates a ServiceMonitor; needs the Prometheus Operator
  alerts: false # creates a PrometheusRule; needs the ServiceMonitor
  runbookURL: docs/reference/alerts.md # URL of your copy of this page, to which the alerts link
  labels: {} # labels by which Prometheus selects the ServiceMonitor and the PrometheusRule
  dashboard: false # creates a ConfigMap for Grafana's sidecar

# These settings are used only to render templates/recover.yaml after the majority is lost.
recover:
  member: 0 # the number of the pod whose volume is recovered
  dryRun: false
