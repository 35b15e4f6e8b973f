{{- /* Each Secret is generated once and read back on upgrades. It outlives the release, as the volumes do. */ -}}
{{- /*
A tool that only renders the chart generates other contents each time, which would shut every restarted pod out. Its Secrets
are therefore immutable. Their type cannot change either, which protects a mutable Secret of the same name.
Takes a list of the root context, the stored Secret and the usual type.
*/ -}}
{{- define "capstan.secretType" -}}
{{- if include "capstan.isRenderOnly" (first .) -}}
type: capstan/rendered-once-use-existingSecret
immutable: true
{{- else -}}
type: {{ (index . 1).type | default (last .) }}
{{- if (index . 1).immutable }}
immutable: true
{{- end }}
{{- end }}
{{- end }}
{{- /* Argo CD and Flux's Kustomization prune a Secret that is no longer rendered, in spite of Helm's annotation. */}}
{{- define "capstan.keep" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false,Delete=false
argocd.argoproj.io/compare-options: IgnoreExtraneous
kustomize.toolkit.fluxcd.io/prune: disabled
{{- end }}
{{- $name := include "capstan.name" . }}
{{- if not .Values.auth.existingSecret }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace (include "capstan.authSecret" .) }}
apiVersion: v1
kind: Secret
{{ include "capstan.secretType" (list . $stored "Opaque") }}
metadata:
  name: {{ include "capstan.authSecret" . }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "capstan.labels" (list . "auth") | nindent 4 }}
  annotations:
    {{- include "capstan.keep" . | nindent 4 }}
    {{- include "capstan.fixedValues" . | nindent 4 }}
data:
  password: {{ dig "data" "password" (randAlphaNum 32 | b64enc) $stored | quote }}
  cluster-secret: {{ dig "data" "cluster-secret" (randAlphaNum 64 | b64enc) $stored | quote }}
{{- end }}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace (include "capstan.tlsSecret" .) }}
{{- $domain := include "capstan.domain" . }}
{{- $hosts := concat (include "capstan.serviceHosts" (list . $name) | splitList ",") (list "localhost"
  (printf "*.%s-data.%s" $name $domain) (printf "*.%s-meta.%s" $name $domain) (printf "*.%s" (include "capstan.clientDomain" .))) | uniq }}
{{- if (.Values.console).enabled }}
  {{- $hosts = concat $hosts (include "capstan.consoleHosts" . | splitList ",") | uniq }}
{{- end }}
{{- if (.Values.gateway).enabled }}
  {{- $gateway := include "capstan.serviceHosts" (list . (printf "%s-gateway" $name)) | splitList "," }}
  {{- $hosts = concat $hosts $gateway (.Values.gateway.hosts | default list) | uniq }}
{{- end }}
{{- $request := printf "%d days for %s" (int .Values.tls.days) (join " " $hosts) }}
{{- $data := $stored.data }}
{{- if ne $request (dig "metadata" "annotations" "capstan/issued" "" $stored) }}
  {{- $ca := "" }}
  {{- if $data }}
    {{- $ca = buildCustomCert (get $data "ca.crt") (get $data "ca.key") }}
  {{- else }}
    {{- $ca = genCA (printf "%s CA" $name) 3650 }}
  {{- end }}
  {{- $issued := genSignedCert $name nil $hosts (int .Values.tls.days) $ca }}
  {{- $data = dict "ca.crt" (b64enc $ca.Cert) "ca.key" (b64enc $ca.Key) "tls.crt" (b64enc $issued.Cert) "tls.key" (b64enc $issued.Key) }}
{{- end }}
---
apiVersion: v1
kind: Secret
{{ include "capstan.secretType" (list . $stored "kubernetes.io/tls") }}
metadata:
  name: {{ include "capstan.tlsSecret" . }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "capstan.labels" (list . "tls") | nindent 4 }}
  annotations:
    {{- include "capstan.keep" . | nindent 4 }}
    capstan/issued: {{ quote $request }}
data:
  {{- toYaml $data | nindent 2 }}
{{- end }}
