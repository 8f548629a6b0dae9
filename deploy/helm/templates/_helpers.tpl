{{/* The name of the client Service and the StatefulSet. It leaves room for the suffixes that Kubernetes adds. */}}
{{- define "pontoon.name" -}}
{{- $name := ternary .Release.Name (print .Release.Name "-pontoon") (contains "pontoon" .Release.Name) }}
{{- $name = .Values.fullnameOverride | default $name }}
{{- if gt (len $name) 50 }}{{ fail "the release name is too long: use at most 42 characters" }}{{ end }}
{{- $name }}
{{- end }}

{{/* The labels that select the members' pods. They must never change. A subchart's name is its alias. */}}
{{- define "pontoon.selector" -}}
{app.kubernetes.io/name: {{ quote .Chart.Name }}, app.kubernetes.io/instance: {{ quote .Release.Name }}}
{{- end }}

{{/* The labels of all objects. */}}
{{- define "pontoon.labels" -}}
{{ merge (include "pontoon.selector" . | fromYaml) (.Values.commonLabels | default dict) | toJson }}
{{- end }}

{{/* The user's affinity, plus the rule that keeps the members on separate nodes. */}}
{{- define "pontoon.affinity" -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) }}
{{- if eq .Values.spread.nodes "required" }}
{{- $members := dict "matchLabels" (include "pontoon.selector" . | fromYaml) }}
{{- $rule := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $members }}
{{- $anti := $affinity.podAntiAffinity | default dict }}
{{- $required := "requiredDuringSchedulingIgnoredDuringExecution" }}
{{- $_ := set $anti $required (append (get $anti $required | default list) $rule) }}
{{- $_ := set $affinity "podAntiAffinity" $anti }}
{{- end }}
{{- toYaml $affinity }}
{{- end }}

{{- define "pontoon.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end }}

{{/* As in Docker, the first part of a repository is a registry if it is localhost or contains a dot or a colon. */}}
{{- define "pontoon.image" -}}
{{- $repository := .Values.image.repository }}
{{- with (.Values.global).imageRegistry }}
{{- $repository = print (trimSuffix "/" .) "/" (regexReplaceAll "^(localhost|[^/]*[.:][^/]*)/" $repository "") }}
{{- end }}
{{- if .Values.image.digest }}
{{- $repository }}@{{ .Values.image.digest }}
{{- else }}
{{- $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}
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
{{- $all := $root.Values.tls.extraNames | default list }}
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
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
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
securityContext: {{ toJson .Values.containerSecurityContext }}
{{- end }}
