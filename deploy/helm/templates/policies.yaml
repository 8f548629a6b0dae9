{{- if and .Values.disruptionBudget.enabled (gt (int .Values.members) 1) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "pontoon.name" . }}
  labels: {{ include "pontoon.labels" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "pontoon.selector" . }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "pontoon.name" . }}
  labels: {{ include "pontoon.labels" . }}
spec:
  podSelector:
    matchLabels: {{ include "pontoon.selector" . }}
  policyTypes: [Ingress]
  ingress: # only members can reach the peer port; an empty "from" allows all sources
    - from:
        - podSelector:
            matchLabels: {{ include "pontoon.selector" . }}
    - ports: [{port: 9121}{{ if .Values.etcd.enabled }}, {port: 2379}{{ end }}]
      from: {{ toJson .Values.networkPolicy.clients }}
    - ports: [{port: 9122}]
      from: {{ toJson .Values.networkPolicy.monitoring }}
{{- end }}
