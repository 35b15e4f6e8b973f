{{- if (.Values.serviceAccount).create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "capstan.serviceAccount" . | quote }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "capstan.labels" (list . "account") | nindent 4 }}
  annotations: {{ .Values.serviceAccount.annotations | default dict | toJson }}
automountServiceAccountToken: false
{{- end }}
