{{- $scaled := false }}
{{- range include "tocsin.pools" . | fromYaml }}
{{- if gt (int .max) (int .min) }}{{ $scaled = true }}{{ end }}
{{- end }}
{{- if $scaled }}
{{- $secret := coalesce (.Values.secrets).scaler (.Values.secrets).worker .Values.secret | required "secrets.scaler is required: KEDA reads the keys in `databases` from it" }}
{{- range $index, $key := .Values.databases }}
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: {{ include "tocsin.name" $ }}-database-{{ $index }}
  labels:
    {{- include "tocsin.labels" (dict "root" $ "component" "scaler") | nindent 4 }}
spec:
  secretTargetRef:
    - {parameter: connection, name: {{ quote $secret }}, key: {{ quote $key }}}
{{- end }}
{{- end }}
