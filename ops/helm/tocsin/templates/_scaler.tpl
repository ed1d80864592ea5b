{{/*
Demand of a pool, in worker slots. Workflow tasks and activities each have their own, fewer slots in a worker, so they are
scaled to that unit, and the fullest kind of slot decides. Runs held back by limits count as one altogether: they keep a
pool from scaling to zero, and more workers could not start them sooner. Arguments: root, pool, env.
*/}}
{{- define "tocsin.query" -}}
{{- $kinds := .root.Files.Get "task_kinds.json" | fromJson -}}
{{- $inPool := printf "coalesce(r.own ->> 'pool', j.pool) = '%s' AND r.task_kind NOT IN ('%s')" .pool (join "', '" $kinds.unscaled) -}}
SELECT greatest(
  count(*) FILTER (WHERE r.task_kind NOT IN ('{{ keys $kinds.slots | sortAlpha | join "', '" }}'))
  {{- range $kind, $slots := $kinds.slots }},
  ceil(count(*) FILTER (WHERE r.task_kind = '{{ $kind }}') * {{ int $.env.TOCSIN_WORKER_SLOTS }}.0
       / {{ coalesce (get $.env $slots.variable) (get $.root.Values.settings $slots.variable) $slots.default | int }})::int8
  {{- end }}
) + (
  EXISTS (SELECT FROM gate_queue g JOIN jobs j USING (partition_id, job_id),
          {{- /* LIMIT makes this one lookup for each waiting run; a join could read all recent runs. */}}
          LATERAL (SELECT task_kind, own FROM live_runs
                   WHERE (partition_id, job_id, scheduled_at) = (g.partition_id, g.job_id, g.scheduled_at) LIMIT 1) r
          WHERE {{ $inPool }})
  OR EXISTS (SELECT FROM live_runs r JOIN jobs j USING (partition_id, job_id)
             WHERE r.limited AND r.status = 'waiting' AND {{ $inPool }}))::int
FROM (
  SELECT partition_id, job_id, task_kind, own FROM live_runs WHERE status = 'queued'
  UNION ALL
  SELECT partition_id, job_id, task_kind, own FROM live_runs
  WHERE status = 'running' AND suspension IS NULL
) r JOIN jobs j USING (partition_id, job_id)
WHERE {{ $inPool }}
{{- end }}

{{- define "tocsin.scaler" -}}
{{- $databases := .root.Values.databases -}}
{{- $target := max 1 (div (mul (int .env.TOCSIN_WORKER_SLOTS) 8) 10) | toString -}}
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  # KEDA adds 9 characters for the name of its autoscaler, which may have 63.
  name: {{ include "tocsin.shorten" (dict "name" .name "length" 54) }}
  labels:
    {{- include "tocsin.labels" . | nindent 4 }}
spec:
  scaleTargetRef: {name: {{ .name }}}
  pollingInterval: 15
  minReplicaCount: {{ .poolValues.min }}
  maxReplicaCount: {{ .poolValues.max }}
  advanced:
    {{- if gt (len $databases) 1 }}
    # Without a formula KEDA would use the largest value.
    scalingModifiers:
      metricType: AverageValue
      target: {{ $target | quote }}
      formula: {{ range $index, $_ := $databases }}{{ if $index }} + {{ end }}shard{{ $index }}{{ end }}
    {{- end }}
    horizontalPodAutoscalerConfig:
      behavior:
        scaleDown:
          stabilizationWindowSeconds: 300
          policies: [{type: Percent, value: 25, periodSeconds: 60}]
  triggers:
    {{- range $index, $_ := $databases }}
    - type: postgresql
      name: shard{{ $index }}
      metricType: AverageValue
      authenticationRef: {name: {{ include "tocsin.name" $.root }}-database-{{ $index }}}
      metadata:
        targetQueryValue: {{ $target | quote }}
        query: |
          {{- include "tocsin.query" $ | nindent 10 }}
    {{- end }}
{{- end }}
