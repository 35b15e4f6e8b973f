{{/* The prefix of every name. It leaves room for the suffixes that Kubernetes adds to pods and their labels. */}}
{{- define "capstan.name" -}}
{{- $name := ternary .Release.Name (printf "%s-capstan" .Release.Name) (contains "capstan" .Release.Name) -}}
{{- if gt (len $name) 40 }}{{ fail (printf "the name %s has more than 40 characters: choose a shorter release name" $name) }}{{ end -}}
{{- $name -}}
{{- end }}

{{/* These two take a list of the root context and a component. */}}
{{- define "capstan.selector" -}}
app.kubernetes.io/name: capstan
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "capstan.labels" -}}
{{ include "capstan.selector" . }}
app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
helm.sh/chart: capstan-{{ (first .).Chart.Version | replace "+" "_" }}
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
