{{- /*
For tools that only render the chart, the API server does the work of scale-in.yaml and of the look-ups in checks.yaml.

The Job of a refused revision still lowers the shape, so autopilot empties the pods meanwhile. The confirmation names the
StatefulSet's generation and its next size, and each accepted apply clears it.
*/ -}}
{{- if and .Values.admissionPolicy (include "capstan.isRenderOnly" .) (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}
{{- $name := include "capstan.name" . }}
{{- $policy := printf "%s.%s.capstan" $name .Release.Namespace }}
{{- $kubectl := printf "kubectl -n %s" .Release.Namespace }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}
  labels:
    {{- include "capstan.labels" (list . "guard") | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets]
        resourceNames: [{{ $name }}-data, {{ $name }}-meta]
  variables:
    - {name: before, expression: "has(oldObject.metadata.annotations) ? oldObject.metadata.annotations : {}"}
    - {name: after, expression: "has(object.metadata.annotations) ? object.metadata.annotations : {}"}
    - {name: confirmation, expression: "string(oldObject.metadata.generation) + '-' + string(object.spec.replicas)"}
  validations:
    {{- range $key, $_ := include "capstan.fixedValues" . | fromYaml }}
    - expression: "!('{{ $key }}' in variables.before) || variables.after[?'{{ $key }}'].orValue('') == variables.before['{{ $key }}']"
      message: "{{ trimPrefix "capstan/" $key }} cannot change after installation: install a new release, and restore a backup into it"
    {{- end }}
    - expression: >-
        object.metadata.name != '{{ $name }}-data' || object.spec.replicas >= oldObject.spec.replicas
        || variables.before[?'capstan/emptied'].orValue('') == variables.confirmation
      messageExpression: >-
        '{{ $name }}-data-' + string(object.spec.replicas) + ' and later pods may hold data. Empty them, confirm that, and apply again: '
        + '{{ $kubectl }} exec {{ $name }}-meta-1 -- capstan autopilot set --yes --wait=1h --until=retired '
        + variables.after[?'capstan/shape'].orValue('')
        + ' --keep=$(seq -s, -f {{ $name }}-data-%g 0 ' + string(object.spec.replicas - 1) + ')'
        + ' && {{ $kubectl }} annotate --overwrite statefulset/{{ $name }}-data capstan/emptied=' + variables.confirmation
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $policy }}
  labels:
    {{- include "capstan.labels" (list . "guard") | nindent 4 }}
spec:
  policyName: {{ $policy }}
  validationActions: [Deny]
---
{{- /*
A tool goes on after a refusal, so the Job and the client Service of that revision must be refused too. They are compared with
the meta StatefulSet, and pass while there is none.

An API server may stop watching StatefulSets when the last binding with such a parameter is deleted. Until that server restarts,
a later installation is compared with the StatefulSet as it was then, or with none.
*/}}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: fixed.{{ $policy }}
  labels:
    {{- include "capstan.labels" (list . "fixed-values") | nindent 4 }}
spec:
  paramKind: {apiVersion: apps/v1, kind: StatefulSet}
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    objectSelector:
      matchLabels: {app.kubernetes.io/name: capstan, app.kubernetes.io/instance: {{ quote .Release.Name }}}
    resourceRules:
      - {apiGroups: [batch], apiVersions: [v1], operations: [CREATE], resources: [jobs]}
      - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [services]}
  validations:
    {{- range $key, $_ := include "capstan.fixedValues" . | fromYaml }}
    - expression: >-
        !has(object.metadata.annotations) || !('{{ $key }}' in object.metadata.annotations)
        || object.metadata.annotations['{{ $key }}'] == params.metadata.annotations['{{ $key }}']
      message: "{{ trimPrefix "capstan/" $key }} cannot change after installation: install a new release, and restore a backup into it"
    {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: fixed.{{ $policy }}
  labels:
    {{- include "capstan.labels" (list . "fixed-values") | nindent 4 }}
spec:
  policyName: fixed.{{ $policy }}
  paramRef: {name: {{ $name }}-meta, namespace: {{ quote .Release.Namespace }}, parameterNotFoundAction: Allow}
  validationActions: [Deny]
{{- end }}
