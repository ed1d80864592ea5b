{{- $labels := include "tocsin.labels" (dict "root" . "component" "monitoring") | fromYaml }}
{{- $labels = mergeOverwrite $labels (.Values.monitoringLabels | default dict) }}
{{- if .Values.monitoring }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "tocsin.name" . }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "tocsin.release" . | nindent 6 }}
  podMetricsEndpoints:
    - {port: http, path: /metrics}
{{- end }}
{{- if .Values.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "tocsin.name" . }}
  labels:
    {{- toYaml $labels | nindent 4 }}
spec:
  {{- .Files.Get "files/alerts.yml" | required "the chart has no files/alerts.yml: run `tocsin ops export` again" | nindent 2 }}
{{- end }}
