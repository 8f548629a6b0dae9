{{- $name := include "pontoon.name" . }}
{{- $selector := include "pontoon.selector" . }}
{{- $scheme := include "pontoon.scheme" . }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if and (gt (int .spec.replicas) (int $.Values.members)) (not $.Values.membersRemoved) }}
{{- fail "fewer pods could lose the quorum: first run pontoon members remove for each surplus member, then add --set membersRemoved=true" }}
{{- end }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ include "pontoon.labels" . }}
spec:
  replicas: {{ .Values.members }}
  serviceName: {{ $name }}-members
  # By default, the second pod starts when the first is ready, but the first waits for the second.
  podManagementPolicy: Parallel
  ordinals: {start: 1} # member IDs start at 1
  selector:
    matchLabels: {{ $selector }}
  template:
    metadata:
      labels: {{ merge (fromYaml $selector) (.Values.podLabels | default dict) (.Values.commonLabels | default dict) | toJson }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "pontoon.podSettings" . | nindent 6 }}
      terminationGracePeriodSeconds: 60 # includes preStop
      affinity: {{- include "pontoon.affinity" . | nindent 8 }}
      topologySpreadConstraints:
        {{- if eq .Values.spread.nodes "preferred" }}
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ $selector }}
        {{- end }}
        {{- if ne .Values.spread.zones "none" }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          {{- if eq .Values.spread.zones "required" }}
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          labelSelector:
            matchLabels: {{ $selector }}
        {{- end }}
      {{- with .Values.initContainers }}
      initContainers: {{ toJson . }}
      {{- end }}
      containers:
        - name: pontoon
          {{- include "pontoon.containerSettings" . | nindent 10 }}
          resizePolicy: # a member reads its memory limit only when it starts
            - {resourceName: memory, restartPolicy: RestartContainer}
          args:
            - --cluster={{ include "pontoon.urls" (list . 12379) }}
            - --allowed-hosts={{ include "pontoon.hosts" (list . "$(NAMESPACE)" "$(POD)") }}
            # Some volumes are world-writable, which a member accepts only if they are a separate file system.
            - --data-dir=/data/member
            - --listen-health=:9122
            {{- if .Values.etcd.enabled }}
            - --listen-etcd=:2379
            {{- end }}
            {{- if not .Values.tls.enabled }}
            - --insecure
            {{- end }}
            {{- with .Values.backup }}
            {{- /* With --reuse-values, "enabled" may be missing, which must not turn backups off. */}}
            {{- if eq (toString .enabled) "false" }}
            - --backup-dir=off
            {{- else }}
            {{- if .url }}
            - {{ print "--backup-dir=" .url | quote }}
            {{- end }}
            - --backup-every={{ .every }}
            - --backup-keep={{ .keep }}
            {{- range .recipients }}
            - --backup-recipient={{ . }}
            {{- end }}
            {{- end }}{{ end }}
            # Only a lost volume replaces a member. A pod that stops never changes the members.
            - --replace
            {{- range .Values.extraArgs }}
            - {{ toJson . }}
            {{- end }}
          env: # the commands in "kubectl exec" use these variables, too
            - {name: PONTOON_ID, valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - name: PONTOON_ADVERTISE_CLIENT
              value: {{ $scheme }}://$(POD).{{ $name }}-members.$(NAMESPACE).svc.{{ .Values.clusterDomain }}:9121
            - name: PONTOON_ENDPOINTS # this pod comes first, because DNS may still have its old address
              value: {{ $scheme }}://localhost:9121,{{ include "pontoon.urls" (list . 9121) }}
            {{- if .Values.tls.enabled }}
            - {name: PONTOON_SECRET_FILE, value: /secret/cluster.secret}
            {{- end }}
            {{- if .Values.tls.certManager.enabled }}
            - {name: PONTOON_CERT, value: /certificate/tls.crt}
            - {name: PONTOON_KEY, value: /certificate/tls.key}
            # Only commands in the pod trust the issuer. The member does not accept client certificates from it.
            - {name: PONTOON_SERVER_CA, value: /certificate/ca.crt}
            {{- end }}
            {{- if .Values.awaitRestore }}
            # After a downgrade, an earlier release ignores this variable, but would reject the flag.
            - {name: PONTOON_AWAIT_RESTORE, value: "true"}
            {{- end }}
            {{- with .Values.backup.endpoint }}
            - {name: AWS_ENDPOINT_URL, value: {{ quote . }}}
            {{- end }}
            {{- if .Values.backup.caConfigMap }}
            - {name: AWS_CA_BUNDLE, value: /backup-ca/ca.crt}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          {{- with .Values.backup.existingSecret }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          ports:
            - {name: clients, containerPort: 9121}
            {{- if .Values.etcd.enabled }}
            - {name: etcd, containerPort: 2379}
            {{- end }}
            - {name: peers, containerPort: 12379}
            - {name: health, containerPort: 9122}
          # The client port responds even while a member is waiting for the others.
          startupProbe:
            httpGet: {path: /livez, port: clients, scheme: {{ upper $scheme }}}
            periodSeconds: 2
            failureThreshold: 300 # loading the data can take minutes
          livenessProbe:
            httpGet: {path: /livez, port: clients, scheme: {{ upper $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: clients, scheme: {{ upper $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 4
          # Clients may still be routed to this pod for some seconds. Also, the pod that was restarted before this one
          # has a new address, and DNS may cache the old one for 30 s. Until then, the quorum can depend on this member.
          lifecycle: {preStop: {sleep: {seconds: {{ ternary 30 5 (gt (int .Values.members) 1) }}}}}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- if .Values.tls.enabled }}
            - {name: secret, mountPath: /secret, readOnly: true}
            {{- end }}
            {{- if .Values.tls.certManager.enabled }}
            - {name: certificate, mountPath: /certificate, readOnly: true}
            {{- end }}
            {{- if .Values.backup.caConfigMap }}
            - {name: backup-ca, mountPath: /backup-ca, readOnly: true}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
        {{- range .Values.sidecars }}
        - {{ toJson . }}
        {{- end }}
      {{- if or .Values.tls.enabled .Values.backup.caConfigMap .Values.extraVolumes }}
      volumes: # 288 is the mode 0440
        {{- with .Values.backup.caConfigMap }}
        {{- /* If the ConfigMap is missing, backups fail, but the member must still start. */}}
        - {name: backup-ca, configMap: {name: {{ quote . }}, optional: true}}
        {{- end }}
        {{- if .Values.tls.enabled }}
        - {name: secret, secret: {secretName: {{ .Values.tls.existingSecret | default $name | quote }}, defaultMode: 288}}
        {{- if .Values.tls.certManager.enabled }}
        - {name: certificate, secret: {secretName: {{ $name }}-certificate, defaultMode: 288}}
        {{- end }}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.storage.size }}}}
