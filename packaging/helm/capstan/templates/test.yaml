apiVersion: v1
kind: Pod
metadata:
  name: {{ include "capstan.name" . }}-test
  labels:
    {{- include "capstan.labels" (list . "test") | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- include "capstan.pod" . | nindent 2 }}
  restartPolicy: Never
  initContainers:
    - name: shape
      args: [autopilot, --wait=4m]
      {{- include "capstan.subcommand" . | nindent 6 }}
  containers:
    - name: check
      args: [check]
      {{- include "capstan.subcommand" . | nindent 6 }}
