{{/* A name of at most `length` characters; a longer one ends in a hash, so that it stays unique. Arguments: name, length. */}}
{{- define "tocsin.shorten" -}}
{{- if le (len .name) .length }}{{ .name }}
{{- else }}{{ trunc (int (sub .length 9)) .name | trimAll "-." }}-{{ sha256sum .name | trunc 8 }}
{{- end -}}
{{- end }}

{{/* Prefix of the names of all objects. */}}
{{- define "tocsin.name" -}}
{{- $name := ternary .Release.Name (printf "%s-tocsin" .Release.Name) (contains "tocsin" .Release.Name) | trunc 30 | trimSuffix "-" -}}
{{- if .Values.fullnameOverride }}{{ $name = .Values.fullnameOverride }}
{{- else if gt (len .Release.Name) 30 }}
  {{- /* A release that chart 0.1.0 installed keeps its truncated name, which clients of its Service use. */}}
  {{- $owner := lookup "v1" "ConfigMap" .Release.Namespace $name | dig "metadata" "labels" "app.kubernetes.io/instance" "" }}
  {{- if ne $owner .Release.Name }}{{ $name = include "tocsin.shorten" (dict "name" .Release.Name "length" 30) }}{{ end }}
{{- end }}
{{- $name -}}
{{- end }}

{{/* Labels that select all pods of the release. */}}
{{- define "tocsin.release" -}}
app.kubernetes.io/name: tocsin
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Labels that select the pods of one component. Arguments: root, component. */}}
{{- define "tocsin.selector" -}}
{{ include "tocsin.release" .root }}
app.kubernetes.io/component: {{ .component }}
{{- end }}

{{- define "tocsin.labels" -}}
{{ include "tocsin.selector" . }}
app.kubernetes.io/version: {{ .root.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .root.Release.Service }}
helm.sh/chart: {{ .root.Chart.Name }}-{{ .root.Chart.Version }}
{{- end }}

{{/* A setting's value as text. Numbers and objects become JSON, because Helm would print 1048576 as 1.048576e+06. */}}
{{- define "tocsin.text" -}}
{{- if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end -}}
{{- end }}

{{/* Settings of all processes. */}}
{{- define "tocsin.settings" -}}
{{- $settings := dict "TOCSIN_AUTH" "token" "TOCSIN_API_URL" (printf "http://%s-api:7420" (include "tocsin.name" .)) -}}
{{- if .Values.policy }}{{ $_ := set $settings "TOCSIN_POLICY_FILE" "/etc/tocsin/policy.yaml" }}{{ end -}}
{{- range include "tocsin.pools" . | fromYaml -}}
{{- if .namespaces }}{{ $_ := set $settings "TOCSIN_KUBERNETES_OWN_NAMESPACE" $.Release.Namespace }}{{ end -}}
{{- end -}}
{{- range $name, $value := mergeOverwrite $settings (deepCopy .Values.settings) -}}
{{ $name }}: {{ include "tocsin.text" $value | quote }}
{{ end }}
{{- end }}

{{/* The pools, completed with the default values. */}}
{{- define "tocsin.pools" -}}
{{- range $pool, $values := .Values.pools }}
{{ quote $pool }}:
  {{- $defaults := dict "min" 2 "max" 10 "slots" 2000 "drainSeconds" 300 "memory" "" "settings" dict }}
  {{- mergeOverwrite $defaults (deepCopy ($values | default dict)) | toYaml | nindent 2 }}
{{- end }}
{{- end }}

{{/* Fields that all containers of a pod share. Arguments as for tocsin.pod. */}}
{{- define "tocsin.container" -}}
{{- $values := .root.Values -}}
{{- $pool := .poolValues | default dict -}}
{{- $roleSecrets := $values.secrets | default dict -}}
{{- $roleSecret := get $roleSecrets .role | default (eq .role "migration" | ternary (get $roleSecrets "beat") "") -}}
{{- $secrets := list $values.secret $roleSecret $pool.secret | compact -}}
{{- if not $secrets }}
{{- fail (printf "secret is required: the name of a Secret with TOCSIN_DATABASE_URL and TOCSIN_BROKER_URL; or set secrets.%s" .role) }}
{{- end -}}
{{- $resources := mergeOverwrite (deepCopy (get ($values.resources | default dict) .role | default dict)) (deepCopy ($pool.resources | default dict)) -}}
{{- with $pool.memory }}
{{- $resources = mergeOverwrite $resources (dict "requests" (dict "memory" .) "limits" (dict "memory" .)) }}
{{- end -}}
image: {{ $pool.image | default $values.image | required "image is required: the tocsin image with its tag" | quote }}
# Of equal keys, the last one applies.
envFrom:
  - configMapRef: {name: {{ include "tocsin.name" .root | quote }}}
  {{- range $secrets }}
  - secretRef: {name: {{ quote . }}}
  {{- end }}
resources: {{ toJson $resources }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
volumeMounts:
  - {name: tmp, mountPath: /tmp}
  {{- if $values.policy }}
  - {name: policy, mountPath: /etc/tocsin, readOnly: true}
  {{- end }}
  {{- range concat ($values.volumeMounts | default list) ($pool.volumeMounts | default list) }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/*
Template of a pod. Arguments: root, role, component, arguments; for services also port, env, grace (seconds); for workers
also poolValues.
*/}}
{{- define "tocsin.pod" -}}
{{- $root := .root -}}
{{- $pool := .poolValues | default dict -}}
{{- $spec := include "tocsin.podSpec" . | fromYaml -}}
{{- $labels := dict -}}
{{- $checksum := printf "%s%s" (include "tocsin.settings" $root) (toYaml $root.Values.policy) | sha256sum | trunc 16 -}}
{{- $annotations := dict "checksum/settings" $checksum -}}
{{- /* Cluster Autoscaler ends pods after ten minutes, whatever their grace period. */}}
{{- if gt (int .grace) 600 }}{{ $_ := set $annotations "cluster-autoscaler.kubernetes.io/safe-to-evict" "false" }}{{ end }}
{{- range list $root.Values $pool }}
{{- $spec = mergeOverwrite $spec (deepCopy (.pod | default dict)) }}
{{- $labels = mergeOverwrite $labels (.podLabels | default dict) }}
{{- $annotations = mergeOverwrite $annotations (.podAnnotations | default dict) }}
{{- end -}}
metadata:
  labels:
    {{- mergeOverwrite $labels (include "tocsin.selector" . | fromYaml) | toYaml | nindent 4 }}
  annotations:
    {{- toYaml $annotations | nindent 4 }}
spec:
  {{- toYaml $spec | nindent 2 }}
{{- end }}

{{- define "tocsin.podSpec" -}}
{{- $root := .root -}}
{{- $entrypoint := (.poolValues).entrypoint | default $root.Values.entrypoint | default list -}}
{{- if (.poolValues).namespaces }}
serviceAccountName: {{ .name }}
{{- end }}
automountServiceAccountToken: {{ not (empty (.poolValues).namespaces) }}
enableServiceLinks: false
terminationGracePeriodSeconds: {{ .grace | default 30 }}
securityContext:
  runAsNonRoot: true
  runAsUser: 7420
  runAsGroup: 7420
  seccompProfile: {type: RuntimeDefault}
volumes:
  - {name: tmp, emptyDir: {}}
  {{- if $root.Values.policy }}
  - {name: policy, configMap: {name: {{ include "tocsin.name" $root }}-policy}}
  {{- end }}
  {{- range concat ($root.Values.volumes | default list) ((.poolValues).volumes | default list) }}
  - {{ toJson . }}
  {{- end }}
{{- if not .port }}
restartPolicy: OnFailure
{{- else }}
topologySpreadConstraints:
  {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
  - maxSkew: 1
    topologyKey: {{ . }}
    whenUnsatisfiable: ScheduleAnyway
    matchLabelKeys: [pod-template-hash]
    labelSelector:
      matchLabels:
        {{- include "tocsin.selector" $ | nindent 8 }}
  {{- end }}
initContainers:
  # 1: the schema is behind. Other failures, such as an unavailable database, are left to the process itself.
  - name: schema
    command: {{ list "sh" "-c" "while tocsin db check; [ $? = 1 ]; do sleep 2; done" | concat $entrypoint | toJson }}
    {{- include "tocsin.container" . | nindent 4 }}
{{- end }}
containers:
  - name: tocsin
    command: {{ concat $entrypoint .arguments | toJson }}
    {{- include "tocsin.container" . | nindent 4 }}
    {{- if .port }}
    env:
      # Empty before Kubernetes 1.35.
      - name: TOCSIN_ZONE
        valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
      {{- range $name, $value := .env }}
      - name: {{ $name }}
        value: {{ include "tocsin.text" $value | quote }}
      {{- end }}
    ports:
      - {name: http, containerPort: {{ .port }}}
    startupProbe:
      httpGet: {path: /livez, port: http}
      periodSeconds: 2
      failureThreshold: 60
    livenessProbe:
      httpGet: {path: /livez, port: http}
      periodSeconds: 20
      failureThreshold: 3
      timeoutSeconds: 12
    readinessProbe:
      httpGet: {path: /readyz, port: http}
      periodSeconds: 5
      timeoutSeconds: 6
    {{- end }}
{{- end }}

{{/* Deployment and PodDisruptionBudget. Arguments as for tocsin.pod, and name, replicas (none: autoscaled), disruption. */}}
{{- define "tocsin.deployment" -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .name }}
  labels:
    {{- include "tocsin.labels" . | nindent 4 }}
spec:
  {{- if hasKey . "replicas" }}
  replicas: {{ .replicas }}
  {{- end }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels:
      {{- include "tocsin.selector" . | nindent 6 }}
  template:
    {{- include "tocsin.pod" . | nindent 4 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .name }}
  labels:
    {{- include "tocsin.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ .disruption }}
  # Otherwise an outage of the database, which makes all pods unready, would block the draining of Kubernetes nodes.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "tocsin.selector" . | nindent 6 }}
{{- end }}
