{{- $name := printf "%s-api" (include "tocsin.name" .) }}
{{- $api := dict "root" . "role" "api" "component" "api" "name" $name "replicas" .Values.replicas.api "disruption" 1 "port" 7420 }}
{{- $_ := set $api "arguments" (list "tocsin" "api" "--host" "0.0.0.0") }}
{{- include "tocsin.deployment" $api }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "tocsin.labels" $api | nindent 4 }}
spec:
  selector:
    {{- include "tocsin.selector" $api | nindent 4 }}
  ports:
    - {name: http, port: 7420, targetPort: http}
