{{- $name := include "capstan.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "capstan.labels" (list . "client") | nindent 4 }}
  annotations: {{ merge (include "capstan.fixedValues" . | fromYaml) .Values.service.annotations | toJson }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.clusterIP }}
  clusterIP: {{ quote . }}
  {{- end }}
  {{- if and (eq .Values.service.type "LoadBalancer") .Values.external.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson .Values.external.loadBalancerSourceRanges }}
  {{- end }}
  selector:
    {{- include "capstan.selector" (list . "data") | nindent 4 }}
  ports:
    {{- /* In a plain group the client port would lead to replicas too. */}}
    - {{ ternary "{name: sentinel, port: 26379}" "{name: client, port: 6379}" .Values.plain }}
{{- if (.Values.gateway).enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-gateway
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "capstan.labels" (list . "gateway") | nindent 4 }}
  annotations: {{ .Values.gateway.annotations | default dict | toJson }}
spec:
  type: {{ .Values.gateway.type | default "ClusterIP" }}
  {{- if and (eq (toString .Values.gateway.type) "LoadBalancer") .Values.gateway.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson .Values.gateway.loadBalancerSourceRanges }}
  {{- end }}
  selector:
    {{- include "capstan.selector" (list . "data") | nindent 4 }}
  ports:
    # The target is a name, so that a rolling update sends no client to a pod that does not have the port yet.
    - {name: gateway, port: 6379, targetPort: gateway}
{{- end }}
{{- range $component := list "meta" "data" }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $component }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "capstan.labels" (list $ $component) | nindent 4 }}
spec:
  clusterIP: None
  # Gives each pod its host name, which is needed before the pod is ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "capstan.selector" (list $ $component) | nindent 4 }}
  ports:
    - {{ ternary "{name: meta, port: 7050}" "{name: client, port: 6379}" (eq $component "meta") }}
    - {name: metrics, port: 9300}
{{- end }}
{{- if .Values.external.domain }}
{{- range until (int (include "capstan.dataPods" .)) }}
{{- $pod := printf "%s-data-%d" $name . }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "capstan.labels" (list $ "external") | nindent 4 }}
  annotations:
    {{- $hostname := dict "external-dns.alpha.kubernetes.io/hostname" (printf "%s.%s" $pod $.Values.external.domain) }}
    {{- /* Argo CD would otherwise prune it although the removal of its pod is refused. */}}
    {{- $pruneLast := dict "argocd.argoproj.io/sync-options" "PruneLast=true" }}
    {{- merge $hostname $.Values.external.annotations $pruneLast | toYaml | nindent 4 }}
spec:
  type: LoadBalancer
  # Clients may be redirected to a pod before it counts as ready.
  publishNotReadyAddresses: true
  {{- with $.Values.external.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - {name: client, port: 6379}
    {{- if $.Values.plain }}
    - {name: sentinel, port: 26379}
    {{- end }}
{{- end }}
{{- end }}
{{- /* Without TLS the console listens on loopback only. */}}
{{- if and (.Values.console).enabled .Values.tls.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-console
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "capstan.labels" (list . "console") | nindent 4 }}
spec:
  # Only the server that runs an action knows its output.
  sessionAffinity: ClientIP
  # The console is most needed when the meta group has no quorum.
  publishNotReadyAddresses: true
  selector:
    {{- include "capstan.selector" (list . "meta") | nindent 4 }}
  ports:
    - {name: https, port: 7080}
{{- end }}
