{{- if (.Values.networkPolicy).enabled }}
{{- $policy := .Values.networkPolicy }}
{{- $release := omit (include "capstan.selector" (list . "") | fromYaml) "app.kubernetes.io/component" | toJson }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "capstan.name" . }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "capstan.labels" (list . "network") | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{ $release }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{ $release }}
    - ports: [{port: 6379}{{ if .Values.plain }}, {port: 26379}{{ end }}{{ if (.Values.gateway).enabled }}, {port: 6380}{{ end }}]
      from: {{ $policy.clients | default list | toJson }}
    - ports: [{port: 9300}]
      from: {{ $policy.metrics | default list | toJson }}
    {{- if (.Values.console).enabled }}
    - ports: [{port: 7080}]
      from: {{ $policy.console | default list | toJson }}
    {{- end }}
{{- end }}
