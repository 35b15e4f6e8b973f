{{- $name := include "capstan.name" . }}
{{- $selector := include "capstan.selector" (list . "data") | fromYaml | toJson }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-data
  labels:
    {{- include "capstan.labels" (list . "data") | nindent 4 }}
  annotations:
    capstan/replicas-for-writes: {{ include "capstan.replicasForWrites" . | quote }}
spec:
  serviceName: {{ $name }}-data
  replicas: {{ include "capstan.dataPods" . }}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ $selector }}
  # Nothing in the template depends on the number of shards or replicas, so that scaling restarts no pod.
  template:
    metadata:
      labels: {{ $selector }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "capstan.pod" . | nindent 6 }}
      # On SIGTERM a primary hands over, which can take 80 s.
      terminationGracePeriodSeconds: 120
      # Autopilot chooses which pods form a shard, so no anti-affinity can name them. An even spread lets it keep them apart.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" (eq .Values.placement "required") }}
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{ $selector }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ $selector }}
      containers:
        - name: node
          args:
            - node
            - --bind=0.0.0.0
            - --dir=/data/node
            - --cluster-announce-hostname=$(POD_NAME).{{ include "capstan.clientDomain" . }}
            - --cluster-preferred-endpoint-type=hostname
            {{- if .Values.plain }}
            - --plain
            - --sentinel-port=26379
            {{- end }}
            {{- if .Values.tls.enabled }}
            - --port=0
            - --tls-port=6379
            - --tls-auth-clients={{ .Values.tls.authClients }}
            {{- else }}
            - --port=6379
            {{- end }}
          {{- include "capstan.container" . | nindent 10 }}
            - {name: data, mountPath: /data}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- include "capstan.serverEnv" . | nindent 12 }}
            {{- range $setting, $value := .Values.nodeSettings }}
            - name: CAPSTAN_{{ $setting | upper | replace "-" "_" }}
              value: {{ include "capstan.settingValue" $value }}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: client, containerPort: 6379}
            - {name: peer, containerPort: 16379}
            - {name: metrics, containerPort: 9300}
            {{- if .Values.plain }}
            - {name: sentinel, containerPort: 26379}
            {{- end }}
          {{- include "capstan.probes" . | nindent 10 }}
          resources: {{ toJson .Values.resources }}
  {{- include "capstan.claims" .Values.storage | nindent 2 }}
