{{- $name := include "pontoon.name" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ include "pontoon.labels" . }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec: # for clients: any member can serve them
  type: {{ .Values.service.type }}
  selector: {{ include "pontoon.selector" . }}
  ports:
    - {name: clients, port: 9121}
    {{- if .Values.etcd.enabled }}
    - {name: etcd, port: 2379}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-members
  labels: {{ include "pontoon.labels" . }}
spec: # one host name for each member
  clusterIP: None
  publishNotReadyAddresses: true # members are not ready until they have found the others
  selector: {{ include "pontoon.selector" . }}
  ports: [{name: peers, port: 12379}, {name: health, port: 9122}]
