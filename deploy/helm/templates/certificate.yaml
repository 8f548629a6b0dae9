{{- if .Values.tls.certManager.enabled }}
{{- if not .Values.tls.enabled }}{{ fail "tls.certManager.enabled requires tls.enabled" }}{{ end }}
{{- $_ := required "tls.certManager.enabled requires tls.certManager.issuerRef.name" .Values.tls.certManager.issuerRef.name }}
{{- $name := include "pontoon.name" . }}
{{- $hosts := list "localhost" }}
{{- range until 5 }}{{/* also for pods that do not exist yet, so that they need no new certificate */}}
{{- $pod := print $name "-" (add1 .) }}
{{- $hosts = concat $hosts (include "pontoon.hosts" (list $ $.Release.Namespace $pod) | splitList ",") }}
{{- end -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  labels: {{ include "pontoon.labels" . }}
spec:
  secretName: {{ $name }}-certificate
  issuerRef: {{ toJson .Values.tls.certManager.issuerRef }}
  usages: [digital signature, key encipherment, server auth]
  dnsNames: {{- uniq $hosts | toYaml | nindent 4 }}
{{- end }}
