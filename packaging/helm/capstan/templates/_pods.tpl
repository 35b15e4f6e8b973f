{{/* Takes a list of two maps, and returns the first with the fields of the second as JSON. A null removes a field. */}}
{{- define "capstan.override" -}}
{{- $fields := first . -}}
{{- range $field, $value := last . -}}
  {{- $fields = ternary (omit $fields $field) (set $fields $field $value) (kindIs "invalid" $value) -}}
{{- end -}}
{{ toJson $fields }}
{{- end }}

{{/* The fields that all pods share. It ends with `volumes`, so that the caller can add to that list. */}}
{{- define "capstan.pod" -}}
enableServiceLinks: false
automountServiceAccountToken: false
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- if not .Values.openShift }}
  {{- $context = merge $context (dict "runAsUser" 10001 "runAsGroup" 10001 "fsGroup" 10001) }}
{{- end }}
securityContext: {{ include "capstan.override" (list $context .Values.podSecurityContext) }}
{{- with concat .Values.image.pullSecrets ((.Values.global).imagePullSecrets | default list) }}
imagePullSecrets:
  {{- range . }}
  - {{ kindIs "string" . | ternary (dict "name" .) . | toJson }}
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
              - {key: {{ .Values.auth.clusterSecretKey | default "cluster-secret" | quote }}, path: cluster-secret}
        {{- if .Values.tls.enabled }}
        - secret:
            name: {{ include "capstan.tlsSecret" . }}
            items:
              - {key: {{ .Values.tls.certificateKey | default "tls.crt" | quote }}, path: tls.crt}
              - {key: {{ .Values.tls.privateKeyKey | default "tls.key" | quote }}, path: tls.key}
              - {key: {{ .Values.tls.caKey | default "ca.crt" | quote }}, path: ca.crt}
        {{- end }}
{{- end }}

{{/* Continues a list. Takes a list of the indentation and the further items, which may be null. */}}
{{- define "capstan.items" -}}
{{- range last . }}
{{ printf "- %s" (toJson .) | indent (first $) }}
{{- end }}
{{- end }}

{{/* The fields that meta and data pods share, ending with `volumes`. Takes a list of the root context and the pod's values. */}}
{{- define "capstan.serverPod" -}}
{{- $own := last . -}}
{{- with include "capstan.serviceAccount" (first .) }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- with $own.initContainers }}
initContainers: {{ toJson . }}
{{- end }}
{{ include "capstan.pod" (first .) }}
  {{- if eq (toString $own.storage.enabled) "false" }}
  - {name: data, emptyDir: {}}
  {{- end }}
  {{- include "capstan.items" (list 2 $own.extraVolumes) }}
{{- end }}

{{/* The fields that all containers share. It ends with `volumeMounts`, so that the caller can add to that list. */}}
{{- define "capstan.container" -}}
image: {{ include "capstan.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- $context := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
securityContext: {{ include "capstan.override" (list $context .Values.containerSecurityContext) }}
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
    secretKeyRef: {name: {{ include "capstan.authSecret" . }}, key: {{ include "capstan.passwordKey" . | quote }}}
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

{{/* Like capstan.override, for a probe, which can have only one handler. */}}
{{- define "capstan.probe" -}}
{{- $own := last . | default dict -}}
{{- $hasHandler := or $own.exec $own.tcpSocket $own.grpc | empty | not -}}
{{ include "capstan.override" (list (ternary (omit (first .) "httpGet") (first .) $hasHandler) $own) }}
{{- end }}

{{/* Takes a list of the root context and the pod's values. */}}
{{- define "capstan.probes" -}}
{{- $ready := dict "httpGet" (dict "path" "/readyz" "port" "metrics") "initialDelaySeconds" (first .).Values.dnsCacheSeconds
  "periodSeconds" 2 "timeoutSeconds" 5 "failureThreshold" 5 -}}
{{- $alive := dict "httpGet" (dict "path" "/healthz" "port" "metrics") "timeoutSeconds" 5 "failureThreshold" 6 -}}
readinessProbe: {{ include "capstan.probe" (list $ready (last .).readinessProbe) }}
livenessProbe: {{ include "capstan.probe" (list $alive (last .).livenessProbe) }}
{{- end }}

{{/* Takes `storage` or `meta.storage`. */}}
{{- define "capstan.claims" -}}
{{- if ne (toString .enabled) "false" -}}
# A claim may hold the only copy of some keys, for example after `kubectl scale`.
persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      {{- with .className }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests: {storage: {{ .size }}}
{{- end }}
{{- end }}

{{/* The fields of a pod that runs subcommands, other than its containers. */}}
{{- define "capstan.subcommandPod" -}}
{{ include "capstan.pod" . }}
{{- with include "capstan.serviceAccount" . }}
serviceAccountName: {{ quote . }}
{{- end }}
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
