{{- /* Refuses values that the schema cannot judge. This file renders nothing. */ -}}
{{- $owned := list "port" "tls-port" "bind" "dir" "meta" "secret-file" "metrics-port" "metrics-tls" "physical-host" "zone" "availability-zone"
  "tls-cluster" "tls-cert-file" "tls-key-file" "tls-ca-cert-file" "tls-auth-clients"
  "cluster-announce-hostname" "cluster-preferred-endpoint-type" "write-safety" "cluster-enabled" "sentinel-port" -}}
{{- range $name := concat (keys .Values.nodeSettings) (keys .Values.clusterSettings) -}}
  {{- if has $name $owned -}}
    {{- fail (printf "the chart sets %s itself: remove it from nodeSettings and clusterSettings" $name) -}}
  {{- else if has $name (list "requirepass" "masterauth" "user") -}}
    {{- fail (printf "%s would show a password in the manifests: use auth.existingSecret, or extraEnv with a secretKeyRef" $name) -}}
  {{- end -}}
{{- end -}}

{{- if regexMatch "(?i)^[0-9.]+[kmgt]i$" (get .Values.nodeSettings "maxmemory" | toString) -}}
  {{- fail "nodeSettings.maxmemory takes the units of redis.conf: write 1gb instead of 1Gi, or a percentage" -}}
{{- end -}}

{{- $forWrites := include "capstan.replicasForWrites" . | int -}}
{{- if lt (int .Values.replicas) $forWrites -}}
  {{- fail (printf "writes need %d replicas: raise replicas, or lower min-in-sync or min-replicas-to-write in clusterSettings" $forWrites) -}}
{{- end -}}

{{- /* The Job that empties pods runs before the settings change, so it is bound by the installed ones. */ -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-data" (include "capstan.name" .)) -}}
  {{- $needed := dig "metadata" "annotations" "capstan/replicas-for-writes" "0" . | int -}}
  {{- if and (lt (int $.Values.replicas) $needed) (gt (int .spec.replicas) (int (include "capstan.dataPods" $))) -}}
    {{- fail (printf "writes need %d replicas with the installed settings: change those in one upgrade, and lower replicas in the next" $needed) -}}
  {{- end -}}
{{- end -}}

{{- if and .Values.backup.enabled (not .Values.backup.url) -}}
  {{- fail "backup.enabled needs backup.url, such as s3://BUCKET/PREFIX" -}}
{{- end -}}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-meta" (include "capstan.name" .)) -}}
  {{- $annotations := .metadata.annotations -}}
  {{- range $value, $wanted := dict "meta.servers" $.Values.meta.servers "tls.enabled" $.Values.tls.enabled "plain" $.Values.plain -}}
    {{- $installed := get $annotations (printf "capstan/%s" $value) -}}
    {{- if ne $installed (toString $wanted) -}}
      {{- fail (printf "%s is %s, and cannot change after installation: install a new release, and restore a backup into it" $value $installed) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
