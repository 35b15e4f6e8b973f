{{- if .Values.backup.enabled }}
{{- $backup := .Values.backup }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "capstan.name" . }}-backup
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
          labels:
            {{- include "capstan.selector" (list . "backup") | nindent 12 }}
        spec:
          {{- include "capstan.pod" . | nindent 10 }}
          restartPolicy: Never
          {{- with $backup.serviceAccountName }}
          serviceAccountName: {{ quote . }}
          {{- end }}
          containers:
            - name: backup
              args: [backup, schedule, {{ quote $backup.url }}, --once, --every={{ $backup.every }}, --keep={{ int $backup.keep }}]
              {{- include "capstan.container" . | nindent 14 }}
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
