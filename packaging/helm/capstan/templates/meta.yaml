{{- $name := include "capstan.name" . }}
{{- $selector := include "capstan.selector" (list . "meta") | fromYaml | toJson }}
{{- $peers := list }}
{{- range $index, $address := include "capstan.metaAddresses" . | splitList "," }}
{{- $peers = append $peers (printf "%d@%s" (add1 $index) $address) }}
{{- end }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (fromJson $selector)) }}
{{- $apart := dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term) }}
{{- if eq .Values.placement "preferred" }}
{{- $apart = dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term)) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-meta
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "capstan.labels" (list . "meta") | nindent 4 }}
  annotations:
    {{- include "capstan.fixedValues" . | nindent 4 }}
    argocd.argoproj.io/sync-options: Prune=confirm
spec:
  serviceName: {{ $name }}-meta
  replicas: {{ .Values.meta.servers }}
  # A pod's ordinal is the id with which it founds the group, and ids start at 1.
  ordinals: {start: 1}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ $selector }}
  template:
    metadata:
      labels: {{ include "capstan.podLabels" (list . "meta") }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "capstan.serverPod" (list . .Values.meta) | trim | nindent 6 }}
      affinity: {{ include "capstan.override" (list (dict "podAntiAffinity" $apart) .Values.meta.affinity) }}
      {{- with .Values.meta.topologySpreadConstraints }}
      topologySpreadConstraints: {{ toJson . }}
      {{- else }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ $selector }}
      {{- end }}
      containers:
        - name: meta
          args:
            - meta
            - "--bind={{ if .Values.ipv6 }}::{{ else }}0.0.0.0{{ end }}"
            - --dir=/data/meta
            - --id=$(POD_INDEX)
            - --peers={{ join "," $peers }}
            {{- if (.Values.console).enabled }}
            - --console-port=7080
            - --console-hosts={{ include "capstan.consoleHosts" . }}
            {{- end }}
          {{- include "capstan.container" . | nindent 10 }}
            - {name: data, mountPath: /data}
            {{- include "capstan.items" (list 12 .Values.meta.extraVolumeMounts) }}
          env:
            - name: POD_INDEX
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            {{- include "capstan.serverEnv" . | nindent 12 }}
            {{- include "capstan.items" (list 12 .Values.meta.extraEnv) }}
          ports:
            - {name: meta, containerPort: 7050}
            - {name: metrics, containerPort: 9300}
            {{- if (.Values.console).enabled }}
            - {name: console, containerPort: 7080}
            {{- end }}
          {{- include "capstan.probes" (list . .Values.meta) | nindent 10 }}
          resources: {{ toJson .Values.meta.resources }}
        {{- include "capstan.items" (list 8 .Values.meta.sidecars) }}
  {{- include "capstan.claims" .Values.meta.storage | nindent 2 }}
