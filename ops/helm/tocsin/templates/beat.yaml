{{- $beat := dict "root" . "role" "beat" "component" "beat" "name" (printf "%s-beat" (include "tocsin.name" .)) }}
{{- $_ := mergeOverwrite $beat (dict "replicas" .Values.replicas.beat "disruption" 1 "port" 9464) }}
{{- $_ := mergeOverwrite $beat (dict "arguments" (list "tocsin" "beat") "env" (dict "TOCSIN_METRICS" ":9464")) }}
{{- include "tocsin.deployment" $beat }}
