{{- with .Values.recover.member -}}
{{- if gt (int .) (int $.Values.members) }}{{ fail "recover.member must be a pod number, not a member ID" }}{{ end -}}
# Runs pontoon recover on the volume of a stopped member. See docs/reference/helm.md.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "pontoon.name" $ }}-recover
  labels: {{ include "pontoon.labels" $ }}
spec:
  backoffLimit: 0
  template:
    metadata: # without the labels that select members
      labels: {{ merge dict ($.Values.podLabels | default dict) ($.Values.commonLabels | default dict) | toJson }}
      annotations: {{ toJson $.Values.podAnnotations }}
    spec:
      {{- include "pontoon.podSettings" $ | nindent 6 }}
      {{- with ($.Values.affinity).nodeAffinity }}
      affinity: {nodeAffinity: {{ toJson . }}}
      {{- end }}
      restartPolicy: Never
      containers:
        - name: recover
          {{- include "pontoon.containerSettings" $ | nindent 10 }}
          args: [recover, --data-dir=/data/member, --dry-run={{ $.Values.recover.dryRun }}]
          volumeMounts: [{name: data, mountPath: /data}]
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: data-{{ include "pontoon.name" $ }}-{{ . }}}}
{{- end }}
