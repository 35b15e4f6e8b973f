{{- /*
Empties the pods that a revision removes, before Helm changes the StatefulSet. If it fails, no pod stops.

An upgrade that removes no pod skips it, so that it can repair a cluster which is down. A rollback always runs it, because
Helm then uses the hooks as they were rendered for the old revision. Without Helm nothing would wait for it, so guard.yaml
takes its place.
*/ -}}
{{- if not (include "capstan.isRenderOnly" .) }}
{{- $name := include "capstan.name" . }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-data" $name) | dig "spec" "replicas" 0 | int }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-scale-in
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "capstan.labels" (list . "scale-in") | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if gt $running (int (include "capstan.dataPods" .)) }},pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{ include "capstan.podLabels" (list . "scale-in") }}
      {{- with .Values.jobs.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- /* A hook runs before Helm creates the chart's own account. */}}
      {{- $lacksAccount := and (.Values.serviceAccount).create (not (lookup "v1" "ServiceAccount" .Release.Namespace (include "capstan.serviceAccount" .))) }}
      {{- include (ternary "capstan.subcommandPod" "capstan.pod" (not $lacksAccount)) . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: scale-in
          args:
            {{- include "capstan.setShape" . | nindent 12 }}
            - --timeout=1m
            - --wait={{ .Values.jobs.scaleInTimeout }}
            - --until=retired
          {{- include "capstan.subcommand" . | nindent 10 }}
{{- end }}
