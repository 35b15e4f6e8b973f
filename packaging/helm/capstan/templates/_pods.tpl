{{/* The fields that all pods share. */}}
{{- define "capstan.pod" -}}
enableServiceLinks: false
automountServiceAccountToken: false
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
volumes:
  - name: secrets
    projected:
      defaultMode: 0440
      sources:
        - secret:
            name: {{ include "capstan.authSecret" . }}
            items:
              - {key: cluster-secret, path: cluster-secret}
        {{- if .Values.tls.enabled }}
        - secret:
            name: {{ include "capstan.tlsSecret" . }}
            items:
              - {key: tls.crt, path: tls.crt}
              - {key: tls.key, path: tls.key}
              - {key: ca.crt, path: ca.crt}
        {{- end }}
{{- end }}

{{/* The fields that all containers share. It ends with `volumeMounts`, so that the caller can add to that list. */}}
{{- define "capstan.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
volumeMounts:
  - {name: secrets, mountPath: /run/secrets/capstan, readOnly: true}
{{- end }}

{{/* The variables with which servers and subcommands reach the cluster. */}}
{{- define "capstan.env" -}}
- name: CAPSTAN_META
  value: {{ include "capstan.metaAddresses" . }}
- name: CAPSTAN_SECRET_FILE
  value: /run/secrets/capstan/cluster-secret
- name: CAPSTAN_REQUIREPASS
  valueFrom:
    secretKeyRef: {name: {{ include "capstan.authSecret" . }}, key: password}
{{- if .Values.tls.enabled }}
- {name: CAPSTAN_TLS_CLUSTER, value: "yes"}
- {name: CAPSTAN_TLS_CERT_FILE, value: /run/secrets/capstan/tls.crt}
- {name: CAPSTAN_TLS_KEY_FILE, value: /run/secrets/capstan/tls.key}
- {name: CAPSTAN_TLS_CA_CERT_FILE, value: /run/secrets/capstan/ca.crt}
{{- end }}
{{- end }}

{{- define "capstan.serverEnv" -}}
{{ include "capstan.env" . }}
- {name: CAPSTAN_METRICS_PORT, value: "9300"}
- name: CAPSTAN_PHYSICAL_HOST
  valueFrom:
    fieldRef: {fieldPath: spec.nodeName}
# Kubernetes 1.35 and later copy this label from the node. Otherwise the variable is empty.
- name: CAPSTAN_ZONE
  valueFrom:
    fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
{{- end }}

{{- define "capstan.probes" -}}
readinessProbe:
  httpGet: {path: /readyz, port: metrics}
  initialDelaySeconds: {{ .Values.dnsCacheSeconds }}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 5
livenessProbe:
  httpGet: {path: /healthz, port: metrics}
  timeoutSeconds: 5
  failureThreshold: 6
{{- end }}

{{/* Takes `storage` or `meta.storage`. */}}
{{- define "capstan.claims" -}}
# A claim may hold the only copy of some keys, for example after `kubectl scale`.
persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .className }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests: {storage: {{ .size }}}
{{- end }}

{{/* The fields of a container that runs a subcommand, other than its name and arguments. */}}
{{- define "capstan.subcommand" -}}
{{ include "capstan.container" . }}
resources: {{ toJson .Values.jobs.resources }}
env:
  {{- include "capstan.env" . | nindent 2 }}
{{- end }}

{{/* The arguments that set the wanted shape, and retire every node whose pod is not part of it. */}}
{{- define "capstan.setShape" -}}
- autopilot
- set
- --yes
- --shards={{ include "capstan.shards" . }}
- --replicas={{ .Values.replicas }}
- --meta-servers={{ .Values.meta.servers }}
{{- $name := include "capstan.name" . }}
{{- range until (int (include "capstan.dataPods" .)) }}
- --keep={{ $name }}-data-{{ . }}
{{- end }}
{{- end }}
