{{- range $pool, $values := include "tocsin.pools" . | fromYaml }}
{{- if $values.namespaces }}
{{- $name := printf "%s-worker-%s" (include "tocsin.name" $) $pool }}
{{- $labels := include "tocsin.labels" (dict "root" $ "component" (printf "worker-%s" $pool)) }}
{{- /* Releases in different namespaces may have the same name. */}}
{{- $role := printf "%s.%s" $.Release.Namespace $name }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels:
    {{- $labels | nindent 4 }}
{{- range $values.namespaces }}
{{- if eq . $.Release.Namespace }}
{{- fail (printf "pools.%s.namespaces contains %s, where a Job could read the Secrets of tocsin; use another namespace" $pool .) }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $role }}
  namespace: {{ quote . }}
  labels:
    {{- $labels | nindent 4 }}
rules:
  - {apiGroups: [batch], resources: [jobs], verbs: [create, get, list, delete]}
  - {apiGroups: [batch], resources: [cronjobs], verbs: [get]}
  - {apiGroups: [""], resources: [pods, events], verbs: [list]}
  - {apiGroups: [""], resources: [pods/log, namespaces], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $role }}
  namespace: {{ quote . }}
  labels:
    {{- $labels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $role }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
{{- end }}
{{- end }}
