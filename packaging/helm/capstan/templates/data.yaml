{{- $name := include "capstan.name" . }}
{{- $selector := include "capstan.selector" (list . "data") | fromYaml | toJson }}
{{- $hasGateway := (.Values.gateway).enabled }}
{{- $standby := .Values.standby | default dict }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-data
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "capstan.labels" (list . "data") | nindent 4 }}
  annotations:
    {{- include "capstan.fixedValues" . | nindent 4 }}
    argocd.argoproj.io/sync-options: Prune=confirm
    capstan/replicas-for-writes: {{ include "capstan.replicasForWrites" . | quote }}
    {{- if include "capstan.isRenderOnly" . }}
    # Each accepted apply ends the confirmation that the admission policy asks for.
    capstan/emptied: ""
    capstan/shape: --shards={{ include "capstan.shards" . }} --replicas={{ .Values.replicas }}
    {{- end }}
    # Argo CD does not compare hooks, so it would not notice a change that reaches only the Job.
    capstan/settings: {{ list .Values.shards .Values.replicas .Values.writeSafety .Values.clusterSettings | toJson | sha256sum | quote }}
spec:
  serviceName: {{ $name }}-data
  replicas: {{ include "capstan.dataPods" . }}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ $selector }}
  # Nothing in the template depends on the number of shards or replicas, so that scaling restarts no pod.
  template:
    metadata:
      labels: {{ include "capstan.podLabels" (list . "data") }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "capstan.serverPod" (list . .Values) | trim | nindent 6 }}
        {{- with .Values.auth.usersSecret }}
        - name: users
          secret:
            secretName: {{ quote . }}
            defaultMode: 0440
            items:
              - {key: {{ $.Values.auth.usersKey | default "users.acl" | quote }}, path: users.acl}
        {{- end }}
        {{- if or $standby.existingSecret $standby.caSecret $standby.certificateSecret }}
        - name: standby
          projected:
            defaultMode: 0440
            sources:
              {{- with $standby.existingSecret }}
              - secret:
                  name: {{ quote . }}
                  items:
                    - {key: {{ $standby.passwordKey | default "password" | quote }}, path: standby-password}
              {{- end }}
              {{- with $standby.caSecret }}
              - secret:
                  name: {{ quote . }}
                  items:
                    - {key: {{ $standby.caKey | default "ca.crt" | quote }}, path: ca.crt}
              {{- end }}
              {{- with $standby.certificateSecret }}
              - secret:
                  name: {{ quote . }}
                  items:
                    - {key: tls.crt, path: tls.crt}
                    - {key: tls.key, path: tls.key}
              {{- end }}
        {{- end }}
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      # On SIGTERM a primary hands over, which can take 80 s. The time of the preStop hook counts too.
      terminationGracePeriodSeconds: {{ if $hasGateway }}125{{ else }}120{{ end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{ toJson . }}
      {{- else }}
      # Autopilot chooses which pods form a shard, so no anti-affinity can name them. An even spread lets it keep them apart.
      # It is only a preference, because the scheduler also counts the nodes that a pod's volume cannot reach.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {{ $selector }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{ $selector }}
      {{- end }}
      containers:
        - name: node
          args:
            - node
            - --bind={{ if .Values.ipv6 }}* -::*{{ else }}0.0.0.0{{ end }}
            - --dir=/data/node
            - --cluster-announce-hostname=$(POD_NAME).{{ include "capstan.clientDomain" . }}
            - --cluster-preferred-endpoint-type=hostname
            {{- if .Values.plain }}
            - --plain
            - --sentinel-port=26379
            {{- end }}
            {{- if .Values.auth.usersSecret }}
            - --aclfile=/run/secrets/capstan-users/users.acl
            {{- end }}
            {{- with $standby.user }}
            - {{ printf "--standby-user=%s" . | quote }}
            {{- end }}
            {{- if $standby.existingSecret }}
            - --standby-password-file=/run/secrets/capstan-standby/standby-password
            {{- end }}
            {{- if $standby.tls }}
            - --standby-tls=yes
            {{- end }}
            {{- if $standby.caSecret }}
            - --standby-tls-ca-cert-file=/run/secrets/capstan-standby/ca.crt
            {{- end }}
            {{- if $standby.certificateSecret }}
            - --standby-tls-cert-file=/run/secrets/capstan-standby/tls.crt
            - --standby-tls-key-file=/run/secrets/capstan-standby/tls.key
            {{- end }}
            {{- with $standby.addressMap }}
            {{- $pairs := list }}
            {{- range $from, $to := . }}
              {{- $pairs = append $pairs (printf "%s=%s" $from $to) }}
            {{- end }}
            - {{ join "," $pairs | printf "--standby-address-map=%s" | quote }}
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
            {{- if .Values.auth.usersSecret }}
            - {name: users, mountPath: /run/secrets/capstan-users, readOnly: true}
            {{- end }}
            {{- if or $standby.existingSecret $standby.caSecret $standby.certificateSecret }}
            - {name: standby, mountPath: /run/secrets/capstan-standby, readOnly: true}
            {{- end }}
            {{- include "capstan.items" (list 12 .Values.extraVolumeMounts) }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            {{- include "capstan.serverEnv" . | nindent 12 }}
            {{- if $hasGateway }}
            # A release without a gateway ignores the variable, but would refuse a flag.
            - {name: CAPSTAN_GATEWAY_PORT, value: "6380"}
            {{- end }}
            {{- range $setting, $value := .Values.nodeSettings }}
            - name: CAPSTAN_{{ $setting | upper | replace "-" "_" }}
              value: {{ include "capstan.settingValue" $value }}
            {{- end }}
            {{- include "capstan.items" (list 12 .Values.extraEnv) }}
          ports:
            - {name: client, containerPort: 6379}
            - {name: peer, containerPort: 16379}
            - {name: metrics, containerPort: 9300}
            {{- if .Values.plain }}
            - {name: sentinel, containerPort: 26379}
            {{- end }}
            {{- if $hasGateway }}
            - {name: gateway, containerPort: 6380}
          # Kubernetes takes a stopping pod out of the Service, but new clients arrive until every proxy has learned of that.
          # The hook `sleep` would need Kubernetes 1.30.
          lifecycle:
            preStop:
              exec: {command: [sleep, "5"]}
            {{- end }}
          {{- include "capstan.probes" (list . .Values) | nindent 10 }}
          resources: {{ toJson .Values.resources }}
        {{- include "capstan.items" (list 8 .Values.sidecars) }}
  {{- include "capstan.claims" .Values.storage | nindent 2 }}
