# The values that adapt the chart to the rules of a platform.
global: {imageRegistry: mirror.example.com}
image:
  repository: registry.example.com:5000/team/pontoon
  digest: sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
fullnameOverride: etcd
commonLabels: {team: storage, tier: any}
podLabels: {tier: data}
podSecurityContext: {runAsUser: null, runAsGroup: null, fsGroup: null}
containerSecurityContext: {privileged: false}
service: {type: LoadBalancer, annotations: {example.com/internal: "true"}}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: pool, operator: In, values: [storage]}]}]
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: rack, labelSelector: {matchLabels: {app: noisy}}}]
extraArgs: [--backup-dir=/backups]
extraVolumes: [{name: backups, persistentVolumeClaim: {claimName: backups}}]
extraVolumeMounts: [{name: backups, mountPath: /backups}]
initContainers: [{name: prepare, image: busybox}]
sidecars: [{name: upload, image: busybox}]
recover: {member: 1}
monitoring: {labels: null}
tls: {extraNames: null}
