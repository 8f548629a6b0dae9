image: {repository: registry.example.com/pontoon, tag: "1", pullSecrets: [registry]}
members: 5
tls:
  existingSecret: my-secret
  extraNames: [kv.example.com]
  certManager: {enabled: true, issuerRef: {name: my-ca, kind: ClusterIssuer}}
backup: {url: "s3://my-backups/pontoon", endpoint: "https://s3.example.com", existingSecret: s3, recipients: [age1abc],
  every: 1h30m, caConfigMap: s3-ca}
storage: {size: 20Gi, className: fast}
spread: {zones: required}
nodeSelector: {disk: ssd}
tolerations: [{key: dedicated, operator: Exists}]
priorityClassName: high
serviceAccountName: pontoon
podAnnotations: {team: storage}
extraEnv: [{name: PONTOON_LOG_LEVEL, value: debug}]
networkPolicy:
  clients: [{podSelector: {matchLabels: {app: web}}}]
  monitoring: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
monitoring: {serviceMonitor: true, alerts: true, dashboard: true, labels: {release: prometheus}}
awaitRestore: true
