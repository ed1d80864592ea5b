{{- $root := . }}
{{- range $pool, $values := include "tocsin.pools" . | fromYaml }}
{{- $name := printf "%s-worker-%s" (include "tocsin.name" $root) $pool }}
{{- $env := dict "TOCSIN_METRICS" ":9464" "TOCSIN_POOLS" $pool }}
{{- $_ := set $env "TOCSIN_WORKER_SLOTS" $values.slots }}
{{- $_ := set $env "TOCSIN_DRAIN_TIMEOUT" $values.drainSeconds }}
{{- if $values.namespaces }}{{ $_ := set $env "TOCSIN_KUBERNETES_URL" "in-cluster" }}{{ end }}
{{- $worker := dict "root" $root "component" (printf "worker-%s" $pool) "name" $name "disruption" "25%" "port" 9464 }}
{{- $_ := set $worker "arguments" (list "tocsin" "worker") }}
{{- $_ := set $worker "env" (mergeOverwrite $env $values.settings) }}
{{- $_ := set $worker "role" "worker" }}
{{- $_ := set $worker "poolValues" $values }}
{{- /* 35 s for open claims and last results. */}}
{{- $_ := set $worker "grace" (add $values.drainSeconds 35) }}
{{- $scaled := gt (int $values.max) (int $values.min) }}
{{- if not $scaled }}{{ $_ := set $worker "replicas" $values.min }}{{ end }}
---
{{ include "tocsin.deployment" $worker }}
{{- if $scaled }}
---
{{ include "tocsin.scaler" $worker }}
{{- end }}
{{- end }}
