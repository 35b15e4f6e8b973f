{{- /* Not a hook: `helm install --wait` runs a post-install hook only once the pods are ready, and they are not ready without shards. */ -}}
{{- $isRenderOnly := include "capstan.isRenderOnly" . }}
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot be changed, so each revision has its own.
  name: {{ include "capstan.name" . }}-shape-{{ include "capstan.revision" . }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "capstan.labels" (list . "shape") | nindent 4 }}
  {{- if $isRenderOnly }}
  annotations:
    {{- include "capstan.fixedValues" . | nindent 4 }}
    argocd.argoproj.io/hook: Sync
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation,HookSucceeded
  {{- end }}
spec:
  {{- if and $isRenderOnly (not (kindIs "invalid" .Values.jobs.ttlSecondsAfterFinished)) }}
  # Reverted values render the same name again, and a Job that still exists would not run. The delay lets a tool see the result.
  ttlSecondsAfterFinished: {{ int .Values.jobs.ttlSecondsAfterFinished }}
  {{- end }}
  backoffLimit: 100
  template:
    metadata:
      labels: {{ include "capstan.podLabels" (list . "shape") }}
      {{- with .Values.jobs.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "capstan.subcommandPod" . | nindent 6 }}
      restartPolicy: OnFailure
      # The settings come first, so that a new cluster takes no write without them.
      initContainers:
        {{- range $setting, $value := merge (dict "write-safety" .Values.writeSafety) .Values.clusterSettings }}
        - name: {{ $setting }}
          args: [settings, set, --timeout=10m, --, {{ $setting }}, {{ include "capstan.settingValue" $value }}]
          {{- include "capstan.subcommand" $ | nindent 10 }}
        {{- end }}
      {{- if $isRenderOnly }}
      containers:
      {{- end }}
        - name: shape
          args:
            {{- include "capstan.setShape" . | nindent 12 }}
            - --timeout=10m
          {{- include "capstan.subcommand" . | nindent 10 }}
      {{- if not $isRenderOnly }}
      # For `--wait-for-jobs`. It only reads, so that its retries cannot undo a later revision.
      containers:
        - name: wait
          args: [autopilot, --wait=24h]
          {{- include "capstan.subcommand" . | nindent 10 }}
      {{- end }}
