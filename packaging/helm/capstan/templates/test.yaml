apiVersion: v1
kind: Pod
metadata:
  {{- /* `kubectl apply` creates hooks too, and cannot change a pod. */}}
  name: {{ include "capstan.name" . }}-test{{ if include "capstan.isRenderOnly" . }}-{{ include "capstan.revision" . }}{{ end }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{ merge (include "capstan.labels" (list . "test") | fromYaml) (.Values.podLabels | default dict) | toJson }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    {{- with .Values.jobs.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- include "capstan.subcommandPod" . | nindent 2 }}
  restartPolicy: Never
  initContainers:
    {{- /* An invalid value stops the Job before it sets the shape, and the old shape would pass this test. */}}
    {{- range $setting, $value := .Values.clusterSettings }}
    - name: {{ $setting }}
      args: [settings, set, --dry-run, --, {{ $setting }}, {{ include "capstan.settingValue" $value }}]
      {{- include "capstan.subcommand" $ | nindent 6 }}
    {{- end }}
    - name: wait
      args: [autopilot, --wait=4m]
      {{- include "capstan.subcommand" . | nindent 6 }}
  containers:
    - name: check
      {{- /* Values that give up redundancy cause warnings by themselves. */}}
      {{- $isRedundant := and (gt (int .Values.replicas) 0) (gt (int .Values.meta.servers) 1) (eq .Values.placement "required") }}
      args: [check{{ if and $isRedundant (ne (toString .Values.jobs.strictTest) "false") }}, --strict{{ end }}]
      {{- include "capstan.subcommand" . | nindent 6 }}
