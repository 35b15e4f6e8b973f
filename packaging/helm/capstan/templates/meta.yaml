{{- $name := include "capstan.name" . }}
{{- $selector := include "capstan.selector" (list . "meta") | fromYaml | toJson }}
{{- $peers := list }}
{{- range $index, $address := include "capstan.metaAddresses" . | splitList "," }}
{{- $peers = append $peers (printf "%d@%s" (add1 $index) $address) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-meta
  labels:
    {{- include "capstan.labels" (list . "meta") | nindent 4 }}
  annotations:
    capstan/meta.servers: {{ quote .Values.meta.servers }}
    capstan/plain: {{ quote .Values.plain }}
    capstan/tls.enabled: {{ quote .Values.tls.enabled }}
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
      labels: {{ $selector }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "capstan.pod" . | nindent 6 }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.placement "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ $selector }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{ $selector }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ $selector }}
      containers:
        - name: meta
          args:
            - meta
            - --bind=0.0.0.0
            - --dir=/data/meta
            - --id=$(POD_INDEX)
            - --peers={{ join "," $peers }}
          {{- include "capstan.container" . | nindent 10 }}
            - {name: data, mountPath: /data}
          env:
            - name: POD_INDEX
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            {{- include "capstan.serverEnv" . | nindent 12 }}
          ports:
            - {name: meta, containerPort: 7050}
            - {name: metrics, containerPort: 9300}
          {{- include "capstan.probes" . | nindent 10 }}
          resources: {{ toJson .Values.meta.resources }}
  {{- include "capstan.claims" .Values.meta.storage | nindent 2 }}
