{{- $job := dict "root" . "role" "migration" "component" "migration" "arguments" (list "tocsin" "db" "upgrade") }}
{{- $spec := printf "backoffLimit: 20\ntemplate:\n%s" (include "tocsin.pod" $job | indent 2) }}
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot be changed: a new image or setting makes a new one.
  name: {{ include "tocsin.name" . }}-migration-{{ sha256sum $spec | trunc 10 }}
  labels:
    {{- include "tocsin.labels" $job | nindent 4 }}
spec:
  {{- $spec | nindent 2 }}
