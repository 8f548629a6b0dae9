{{/* The name of the client Service and the StatefulSet. It leaves room for the suffixes that Kubernetes adds. */}}
{{- define "pontoon.name" -}}
{{- $name := ternary .Release.Name (print .Release.Name "-pontoon") (contains "pontoon" .Release.Name) }}
{{- if gt (len $name) 50 }}{{ fail "the release name is too long: use at most 42 characters" }}{{ end }}
{{- $name }}
{{- end }}

{{/* The labels of all objects. They also select the pods, so they must never change. */}}
{{- define "pontoon.labels" -}}
{app.kubernetes.io/name: pontoon, app.kubernetes.io/instance: {{ quote .Release.Name }}}
{{- end }}

{{- define "pontoon.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{- define "pontoon.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The URLs of all members, separated by commas. The arguments are the root context and a port. */}}
{{- define "pontoon.urls" -}}
{{- $root := first . }}{{ $name := include "pontoon.name" $root }}
{{- range $i := until (int $root.Values.members) }}
{{- if $i }},{{ end }}{{ include "pontoon.scheme" $root }}://{{ $name }}-{{ add1 $i }}.{{ $name }}-members:{{ last $ }}
{{- end }}
{{- end }}

{{/*
All names under which clients reach both Services and a pod, separated by commas. The arguments are the root context,
the namespace and the name of the pod.
*/}}
{{- define "pontoon.hosts" -}}
{{- $root := first . }}{{ $name := include "pontoon.name" $root }}{{ $ns := index . 1 }}
{{- $all := $root.Values.tls.extraNames }}
{{- range list $name (print $name "-members") (print (last .) "." $name "-members") }}
{{- $svc := print . "." $ns ".svc" }}
{{- $all = concat $all (list . (print . "." $ns) $svc (print $svc "." $root.Values.clusterDomain)) }}
{{- end }}
{{- join "," $all }}
{{- end }}

{{/* The settings that members and the recovery job have in common. */}}
{{- define "pontoon.podSettings" -}}
enableServiceLinks: false
automountServiceAccountToken: false # Pontoon does not use the Kubernetes API
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" "serviceAccountName" }}
{{- with $value }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{- define "pontoon.containerSettings" -}}
image: {{ include "pontoon.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources: {{ toJson .Values.resources }}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}
