{{- if .Values.backup.enabled }}
{{- $backup := .Values.backup }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "capstan.name" . }}-backup
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "capstan.labels" (list . "backup") | nindent 4 }}
spec:
  schedule: {{ quote $backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels: {{ include "capstan.podLabels" (list . "backup") }}
          {{- with .Values.jobs.podAnnotations }}
          annotations: {{ toJson . }}
          {{- end }}
        spec:
          {{- include "capstan.pod" . | nindent 10 }}
            {{- include "capstan.items" (list 12 $backup.extraVolumes) }}
          restartPolicy: Never
          {{- with $backup.serviceAccountName | default (include "capstan.serviceAccount" .) }}
          serviceAccountName: {{ quote . }}
          {{- end }}
          containers:
            - name: backup
              args: [backup, schedule, {{ quote $backup.url }}, --once, --every={{ $backup.every }}, --keep={{ int $backup.keep }}]
              {{- include "capstan.container" . | nindent 14 }}
                {{- include "capstan.items" (list 16 $backup.extraVolumeMounts) }}
              resources: {{ toJson $backup.resources }}
              {{- with $backup.existingSecret }}
              envFrom:
                - secretRef: {name: {{ quote . }}}
              {{- end }}
              env:
                {{- include "capstan.env" . | nindent 16 }}
                {{- range $variable, $value := $backup.env }}
                - {name: {{ quote $variable }}, value: {{ quote $value }}}
                {{- end }}
{{- end }}
