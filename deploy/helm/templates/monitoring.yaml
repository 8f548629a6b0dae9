{{- $name := include "pontoon.name" . }}
{{- $labels := merge (include "pontoon.selector" . | fromYaml) (.Values.monitoring.labels | default dict) (.Values.commonLabels | default dict) | toJson }}
{{- $job := print "pontoon/" .Release.Namespace "/" (.Values.fullnameOverride | default .Release.Name) }}
{{- if .Values.monitoring.serviceMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  selector:
    matchLabels: {{ include "pontoon.selector" . }}
  endpoints:
    - port: health
      relabelings: # the alerts identify a cluster by its job, and a member by its instance
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if .Values.monitoring.alerts }}
{{- if not .Values.monitoring.serviceMonitor }}{{ fail "monitoring.alerts requires monitoring.serviceMonitor" }}{{ end }}
{{- $rules := .Files.Get "files/alerts.yml" | replace "docs/reference/alerts.md" .Values.monitoring.runbookURL | fromYaml }}
{{- $epoch := toDate "2006-01-02Z07" "1970-01-01Z" }}
{{- $backupSeconds := dateModify .Values.backup.every $epoch | unixEpoch }}
{{- /* Each release has its own rules, so they must match only its own job. A pod that is not running is not a target. */}}
{{- $own := dict
  "PontoonClusterDown" (printf `absent(pontoon_has_leader{job="%s"})` $job)
  "PontoonMemberDown" (printf `up{job="%s"} == 0 or max by (job) (pontoon_voters{job="%[1]s"}) < %d` $job (int .Values.members))
}}
{{- range (first $rules.groups).rules }}
{{- $expr := trim .expr | replace "2 * 86400" (print "2 * " $backupSeconds) }}
{{- $_ := set . "expr" (get $own .alert | default (printf `(%s) and on (job) pontoon_has_leader{job="%s"}` $expr $job)) }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec: {{- toYaml $rules | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels: {{ merge (include "pontoon.labels" . | fromYaml) (dict "grafana_dashboard" "1") | toJson }}
data:
  pontoon.json: {{ .Files.Get "files/dashboard.json" | quote }}
{{- end }}
