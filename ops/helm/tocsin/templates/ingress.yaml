{{- $ingress := .Values.ingress | default dict }}
{{- if or $ingress.host $ingress.className $ingress.tlsSecret $ingress.annotations }}
{{- $host := required "ingress.host is required: the domain name of the API" $ingress.host }}
{{- $name := include "tocsin.name" . }}
{{- $labels := include "tocsin.labels" (dict "root" . "component" "ingress") }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $name }}-api
  labels:
    {{- $labels | nindent 4 }}
  annotations: {{ $ingress.annotations | default dict | toJson }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $ingress.tlsSecret }}
  tls:
    - {hosts: [{{ quote $host }}], secretName: {{ quote . }}}
  {{- end }}
  rules:
    - host: {{ quote $host }}
      http:
        paths:
          - {path: /metrics, pathType: Prefix, backend: {service: {name: {{ $name }}-blocked, port: {number: 7420}}}}
          - {path: /, pathType: Prefix, backend: {service: {name: {{ $name }}-api, port: {number: 7420}}}}
---
# The API serves /metrics without a token, and an Ingress cannot deny a path, so that path leads to a Service without pods.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-blocked
  labels:
    {{- $labels | nindent 4 }}
spec:
  ports:
    - {name: http, port: 7420}
{{- end }}
