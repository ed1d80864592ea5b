{{/* TOCSIN_RELEASE of a Deployment; empty if the values do not set it. Arguments: root, settings (its own). */}}
{{- define "tocsin.workflowRelease" -}}
{{- $settings := hasKey .settings "TOCSIN_RELEASE" | ternary .settings .root.Values.settings -}}
{{- include "tocsin.text" (get $settings "TOCSIN_RELEASE") -}}
{{- end }}

{{/*
Condition for the runs `r` that the workers of a Deployment can take. A release that the values do not name may come from
an image or a Secret, so it counts for the Deployments without one. Arguments: root, env.
*/}}
{{- define "tocsin.served" -}}
{{- $pools := regexFindAll "[a-z0-9-]+" (toString .env.TOCSIN_POOLS) -1 -}}
coalesce(r.own ->> 'pool', j.pool) IN ('{{ join "', '" $pools }}')
{{- with include "tocsin.workflowRelease" (dict "root" .root "settings" .env) -}}
  {{- /* The tasks of a Celery app have its name in place of a release. */}} AND (r.release IS NULL OR r.release = '{{ . }}' OR starts_with(r.release, 'celery:'))
{{- else -}}
  {{- range include "tocsin.pools" .root | fromYaml -}}
    {{- with include "tocsin.workflowRelease" (dict "root" $.root "settings" .settings) }} AND r.release IS DISTINCT FROM '{{ . }}'{{ end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/*
Demand of a Deployment, in worker slots. Workflow tasks and activities each have their own, fewer slots in a worker, so they are
scaled to that unit, and the fullest kind of slot decides. Runs held back by limits count as one altogether: they keep a
pool from scaling to zero, and more workers could not start them sooner. Arguments: root, env.
*/}}
{{- define "tocsin.query" -}}
{{- $kinds := .root.Files.Get "task_kinds.json" | fromJson -}}
{{- $isServed := printf "%s AND r.task_kind NOT IN ('%s')" (include "tocsin.served" .) (join "', '" $kinds.unscaled) -}}
SELECT greatest(
  count(*) FILTER (WHERE r.task_kind NOT IN ('{{ keys $kinds.slots | sortAlpha | join "', '" }}'))
  {{- range $kind, $slots := $kinds.slots }},
  ceil(count(*) FILTER (WHERE r.task_kind = '{{ $kind }}') * {{ int $.env.TOCSIN_WORKER_SLOTS }}.0
       / {{ coalesce (get $.env $slots.variable) (get $.root.Values.settings $slots.variable) $slots.default | int }})::int8
  {{- end }}
) + (
  EXISTS (SELECT FROM gate_queue g JOIN jobs j USING (partition_id, job_id),
          {{- /* LIMIT makes this one lookup for each waiting run; a join could read all recent runs. */}}
          LATERAL (SELECT task_kind, own, release FROM live_runs
                   WHERE (partition_id, job_id, scheduled_at) = (g.partition_id, g.job_id, g.scheduled_at) LIMIT 1) r
          WHERE {{ $isServed }})
  OR EXISTS (SELECT FROM live_runs r JOIN jobs j USING (partition_id, job_id)
             WHERE r.limited AND r.status = 'waiting' AND {{ $isServed }}))::int
FROM (
  SELECT partition_id, job_id, task_kind, own, release FROM live_runs WHERE status = 'queued'
  UNION ALL
  SELECT partition_id, job_id, task_kind, own, release FROM live_runs
  WHERE status = 'running' AND suspension IS NULL
) r JOIN jobs j USING (partition_id, job_id)
WHERE {{ $isServed }}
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
      {{- $sum := until (len $databases) | join " + shard" | print "shard" }}
      formula: {{ empty .poolValues.cron | ternary $sum (printf "max(%s, cron * %s)" $sum $target) }}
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
    {{- with .poolValues.cron }}
    - type: cron
      name: cron
      metadata:
        timezone: {{ .timezone | default "Etc/UTC" | quote }}
        start: {{ quote .start }}
        end: {{ quote .end }}
        desiredReplicas: {{ quote .desiredReplicas }}
    {{- end }}
{{- end }}
