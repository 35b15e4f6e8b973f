{{/* The prefix of every name. It leaves room for the suffixes that Kubernetes adds to pods and their labels. */}}
{{- define "capstan.name" -}}
{{- $name := ternary .Release.Name (printf "%s-capstan" .Release.Name) (contains "capstan" .Release.Name) -}}
{{- $name = .Values.fullnameOverride | default $name -}}
{{- if gt (len $name) 40 }}{{ fail (printf "the name %s has more than 40 characters: choose a shorter release name or fullnameOverride" $name) }}{{ end -}}
{{- $name -}}
{{- end }}

{{/* Not empty if the chart is rendered without access to Kubernetes, as by Argo CD.
With access, the result of `lookup` has fields even if it lists no Secret. */}}
{{- define "capstan.isRenderOnly" -}}
{{ if not (lookup "v1" "Secret" .Release.Namespace "") }}true{{ end }}
{{- end }}

{{/* Differs between revisions, and between values. */}}
{{- define "capstan.revision" -}}
{{ list .Release.Revision .Chart.Version .Values | toJson | sha256sum | trunc 8 }}
{{- end }}

{{/* These three take a list of the root context and a component. */}}
{{- define "capstan.selector" -}}
app.kubernetes.io/name: capstan
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "capstan.podLabels" -}}
{{ merge (include "capstan.selector" . | fromYaml) ((first .).Values.podLabels | default dict) | toJson }}
{{- end }}

{{- define "capstan.labels" -}}
{{ include "capstan.selector" . }}
app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
helm.sh/chart: capstan-{{ (first .).Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The annotations that record the values which are fixed at installation. */}}
{{- define "capstan.fixedValues" -}}
capstan/meta.servers: {{ quote .Values.meta.servers }}
capstan/plain: {{ quote .Values.plain }}
capstan/tls.enabled: {{ quote .Values.tls.enabled }}
{{- end }}

{{/* Converts a quantity to whole bytes. Kubernetes rewrites quantities: 1.5Gi as 1536Mi, and 0.1Gi as 107374182400m. */}}
{{- define "capstan.bytes" -}}
{{- $units := dict "m" 1e-3 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 -}}
{{- $number := regexFind "^[0-9.]+" . -}}
{{ mulf $number (get $units (trimPrefix $number .)) | ceil | int64 }}
{{- end }}

{{- define "capstan.image" -}}
{{- $repository := .Values.image.repository -}}
{{- with (.Values.global).imageRegistry -}}
  {{- /* The first part of a name is a registry if it has a dot or a port, or is localhost. */ -}}
  {{- $repository = printf "%s/%s" (trimSuffix "/" .) (regexReplaceAll "^([^/]*[.:][^/]*|localhost)/" $repository "") -}}
{{- end -}}
{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ with .Values.image.digest }}@{{ . }}{{ end }}
{{- end }}

{{/* Empty means the namespace's default account. */}}
{{- define "capstan.serviceAccount" -}}
{{ (.Values.serviceAccount).name | default ((.Values.serviceAccount).create | default false | ternary (include "capstan.name" .) "") }}
{{- end }}

{{- define "capstan.shards" -}}
{{ ternary 1 .Values.shards .Values.plain }}
{{- end }}

{{- define "capstan.dataPods" -}}
{{ mul (include "capstan.shards" .) (add1 .Values.replicas) }}
{{- end }}

{{/* The number of replicas without which a shard refuses writes. */}}
{{- define "capstan.replicasForWrites" -}}
{{- $inSync := get .Values.clusterSettings "min-in-sync" | toString | default "1" | int -}}
{{ max (ternary $inSync 0 (eq .Values.writeSafety "strict")) (get .Values.clusterSettings "min-replicas-to-write" | int) }}
{{- end }}

{{/* The domain of the namespace's Services. */}}
{{- define "capstan.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The domain of the host names to which clients are redirected. */}}
{{- define "capstan.clientDomain" -}}
{{ .Values.external.domain | default (printf "%s-data.%s" (include "capstan.name" .) (include "capstan.domain" .)) }}
{{- end }}

{{- define "capstan.metaAddresses" -}}
{{- $name := include "capstan.name" . -}}
{{- range $index := until (int .Values.meta.servers) -}}
{{ if $index }},{{ end }}{{ $name }}-meta-{{ add1 $index }}.{{ $name }}-meta.{{ include "capstan.domain" $ }}:7050
{{- end -}}
{{- end }}

{{/* The host names of a Service, separated by commas. Takes a list of the root context and the Service's name. */}}
{{- define "capstan.serviceHosts" -}}
{{- $short := printf "%s.%s" (last .) (first .).Release.Namespace -}}
{{ last . }},{{ $short }},{{ $short }}.svc,{{ last . }}.{{ include "capstan.domain" (first .) }}
{{- end }}

{{/* The host names under which browsers reach the console, separated by commas. */}}
{{- define "capstan.consoleHosts" -}}
{{- $service := include "capstan.serviceHosts" (list . (printf "%s-console" (include "capstan.name" .))) -}}
{{ prepend (.Values.console.hosts | default list) $service | join "," }}
{{- end }}

{{- define "capstan.passwordKey" -}}
{{ .Values.auth.passwordKey | default "password" }}
{{- end }}

{{- define "capstan.authSecret" -}}
{{ .Values.auth.existingSecret | default (printf "%s-auth" (include "capstan.name" .)) }}
{{- end }}

{{- define "capstan.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "capstan.name" .)) }}
{{- end }}

{{/* A setting's value as a quoted string. YAML reads `yes` as a boolean, and Helm prints a large number with an exponent. */}}
{{- define "capstan.settingValue" -}}
{{- if kindIs "bool" . }}{{ ternary "yes" "no" . | quote }}
{{- else if kindIs "float64" . }}{{ int64 . | quote }}
{{- else }}{{ quote . }}{{ end -}}
{{- end }}
