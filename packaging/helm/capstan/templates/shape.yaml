{{- /* Not a hook: `helm install --wait` runs a post-install hook only once the pods are ready, and they are not ready without shards. */ -}}
{{- $revision := list .Release.Revision .Chart.Version .Values | toJson | sha256sum | trunc 8 }}
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot be changed, so each revision has its own.
  name: {{ include "capstan.name" . }}-shape-{{ $revision }}
  labels:
    {{- include "capstan.labels" (list . "shape") | nindent 4 }}
spec:
  backoffLimit: 100
  template:
    metadata:
      labels:
        {{- include "capstan.selector" (list . "shape") | nindent 8 }}
    spec:
      {{- include "capstan.pod" . | nindent 6 }}
      restartPolicy: OnFailure
      # The settings come first, so that a new cluster takes no write without them.
      initContainers:
        {{- range $setting, $value := merge (dict "write-safety" .Values.writeSafety) .Values.clusterSettings }}
        - name: {{ $setting }}
          args: [settings, set, --timeout=10m, --, {{ $setting }}, {{ include "capstan.settingValue" $value }}]
          {{- include "capstan.subcommand" $ | nindent 10 }}
        {{- end }}
      containers:
        - name: shape
          args:
            {{- include "capstan.setShape" . | nindent 12 }}
            - --timeout=10m
          {{- include "capstan.subcommand" . | nindent 10 }}
