{{- /* Refuses values that the schema cannot judge. This file renders nothing. */ -}}
{{- $owned := list "port" "tls-port" "bind" "dir" "meta" "secret-file" "metrics-port" "metrics-tls" "physical-host" "zone" "availability-zone"
  "tls-cluster" "tls-cert-file" "tls-key-file" "tls-ca-cert-file" "tls-auth-clients"
  "cluster-announce-hostname" "cluster-preferred-endpoint-type" "write-safety" "cluster-enabled" "sentinel-port" "gateway-port" -}}
{{- range $name := concat (keys .Values.nodeSettings) (keys .Values.clusterSettings) -}}
  {{- if has $name $owned -}}
    {{- fail (printf "the chart sets %s itself: remove it from nodeSettings and clusterSettings" $name) -}}
  {{- else if has $name (list "standby-user" "standby-password-file" "standby-tls" "standby-tls-ca-cert-file" "standby-tls-cert-file" "standby-tls-key-file" "standby-address-map") -}}
    {{- fail (printf "the chart sets %s itself: use the values under standby" $name) -}}
  {{- else if has $name (list "requirepass" "masterauth" "user") -}}
    {{- fail (printf "%s would show a password in the manifests: use auth.existingSecret, or extraEnv with a secretKeyRef" $name) -}}
  {{- end -}}
{{- end -}}

{{- $clusterWide := .Files.Get "files/cluster-settings.txt" | trim | splitList "\n" -}}
{{- range $name, $_ := .Values.clusterSettings -}}
  {{- if not (has $name $clusterWide) -}}
    {{- fail (printf "clusterSettings.%s is not a cluster-wide setting: check its spelling, or move it to nodeSettings" $name) -}}
  {{- end -}}
{{- end -}}

{{- range $section, $keys := dict "auth" (dict "passwordKey" "password" "clusterSecretKey" "cluster-secret")
  "tls" (dict "certificateKey" "tls.crt" "privateKeyKey" "tls.key" "caKey" "ca.crt") -}}
  {{- $values := get $.Values $section -}}
  {{- range $value, $usual := $keys -}}
    {{- if and (not $values.existingSecret) (ne (get $values $value | default $usual) $usual) -}}
      {{- fail (printf "%s.%s names a key of your own Secret: set %s.existingSecret too" $section $value $section) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- range $value, $fields := dict "podSecurityContext" .Values.podSecurityContext "containerSecurityContext" .Values.containerSecurityContext
  "readinessProbe" .Values.readinessProbe "meta.readinessProbe" .Values.meta.readinessProbe
  "livenessProbe" .Values.livenessProbe "meta.livenessProbe" .Values.meta.livenessProbe -}}
  {{- if hasKey ($fields | default dict) "enabled" -}}
    {{- fail (printf "%s is always on, and takes only the fields of Kubernetes: remove %s.enabled" $value $value) -}}
  {{- end -}}
{{- end -}}

{{- if and (eq (toString .Values.storage.enabled) "false") (eq (int .Values.replicas) 0) -}}
  {{- fail "without volumes and replicas, each restart of a pod would lose a shard: raise replicas, or set storage.enabled" -}}
{{- end -}}
{{- if and (eq (toString .Values.meta.storage.enabled) "false") (eq (int .Values.meta.servers) 1) -}}
  {{- fail "without a volume, a restart of the only meta pod would lose the cluster: raise meta.servers, or set meta.storage.enabled" -}}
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

{{- if and (or (.Values.standby).caSecret (.Values.standby).certificateSecret) (not (.Values.standby).tls) -}}
  {{- fail "standby.caSecret and standby.certificateSecret have no effect without TLS: set standby.tls too" -}}
{{- end -}}

{{- if and .Values.backup.enabled (not .Values.backup.url) -}}
  {{- fail "backup.enabled needs backup.url, such as s3://BUCKET/PREFIX" -}}
{{- end -}}

{{- /* After `helm uninstall`, the generated Secret has the fixed values with which the kept claims were written. */ -}}
{{- $meta := lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-meta" (include "capstan.name" .)) -}}
{{- $record := $meta | default (lookup "v1" "Secret" .Release.Namespace (printf "%s-auth" (include "capstan.name" .))) -}}
{{- range $key, $wanted := include "capstan.fixedValues" . | fromYaml -}}
  {{- $value := trimPrefix "capstan/" $key -}}
  {{- $installed := dig "metadata" "annotations" $key $wanted $record -}}
  {{- if and (ne $installed $wanted) $meta -}}
    {{- fail (printf "%s is %s, and cannot change after installation: install a new release, and restore a backup into it" $value $installed) -}}
  {{- else if ne $installed $wanted -}}
    {{- $delete := printf "kubectl -n %s delete pvc,secret -l app.kubernetes.io/name=capstan,app.kubernetes.io/instance=%s" $.Release.Namespace $.Release.Name -}}
    {{- fail (printf "%s was %s in the earlier installation: use that value, or delete its data to start afresh: %s" $value $installed $delete) -}}
  {{- end -}}
{{- end -}}

{{- /* Kubernetes refuses other claims too, but only after Helm has applied the rest of the revision. */ -}}
{{- range $component, $storage := dict "data" .Values.storage "meta" .Values.meta.storage -}}
  {{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace (printf "%s-%s" (include "capstan.name" $) $component) -}}
    {{- $value := ternary "storage" "meta.storage" (eq $component "data") -}}
    {{- $hasClaims := not (empty .spec.volumeClaimTemplates) -}}
    {{- if ne $hasClaims (ne (toString $storage.enabled) "false") -}}
      {{- fail (printf "%s.enabled is %t, and cannot change after installation: install a new release, and restore a backup into it" $value $hasClaims) -}}
    {{- else if $hasClaims -}}
      {{- $size := (first .spec.volumeClaimTemplates).spec.resources.requests.storage | toString -}}
      {{- if ne (include "capstan.bytes" $size) (include "capstan.bytes" $storage.size) -}}
        {{- fail (printf "%s.size is %s, and cannot change after installation: restore that value, and resize the claims with kubectl" $value $size) -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- /* Under another name, Helm would remove the cluster and start an empty one. */ -}}
{{- if and (not $meta) .Release.IsUpgrade -}}
  {{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items -}}
    {{- if eq (toJson .spec.selector.matchLabels) (include "capstan.selector" (list $ "meta") | fromYaml | toJson) -}}
      {{- fail (printf "the release is installed as %s, and its name cannot change: restore fullnameOverride" (trimSuffix "-meta" .metadata.name)) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
