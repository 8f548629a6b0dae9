{{- with .Values.recover.member -}}
{{- if gt (int .) (int $.Values.members) }}{{ fail "recover.member must be a pod number, not a member ID" }}{{ end -}}
# Runs pontoon recover on the volume of a stopped member. The runbook explains when and how to use it.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "pontoon.name" $ }}-recover
spec:
  backoffLimit: 0
  template:
    spec:
      {{- include "pontoon.podSettings" $ | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: recover
          {{- include "pontoon.containerSettings" $ | nindent 10 }}
          args: [recover, --data-dir=/data/member, --dry-run={{ $.Values.recover.dryRun }}]
          volumeMounts: [{name: data, mountPath: /data}]
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: data-{{ include "pontoon.name" $ }}-{{ . }}}}
{{- end }}
