{{- /* Each Secret is generated once and read back on upgrades. It outlives the release, as the volumes do. */ -}}
{{- $name := include "capstan.name" . }}
{{- if not .Values.auth.existingSecret }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace (include "capstan.authSecret" .) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "capstan.authSecret" . }}
  labels:
    {{- include "capstan.labels" (list . "auth") | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  password: {{ dig "data" "password" (randAlphaNum 32 | b64enc) $stored | quote }}
  cluster-secret: {{ dig "data" "cluster-secret" (randAlphaNum 64 | b64enc) $stored | quote }}
{{- end }}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- $stored := lookup "v1" "Secret" .Release.Namespace (include "capstan.tlsSecret" .) }}
{{- $domain := include "capstan.domain" . }}
{{- $service := printf "%s.%s" $name .Release.Namespace }}
{{- $hosts := list $name $service (printf "%s.svc" $service) (printf "%s.%s" $name $domain) "localhost"
  (printf "*.%s-data.%s" $name $domain) (printf "*.%s-meta.%s" $name $domain) (printf "*.%s" (include "capstan.clientDomain" .)) | uniq }}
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
type: kubernetes.io/tls
metadata:
  name: {{ include "capstan.tlsSecret" . }}
  labels:
    {{- include "capstan.labels" (list . "tls") | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    capstan/issued: {{ quote $request }}
data:
  {{- toYaml $data | nindent 2 }}
{{- end }}
