# Alerts of tocsin for Prometheus. `tocsin help ALERT` shows the causes and commands for each, `tocsin help monitoring`
# explains the metrics.
groups:
  - name: tocsin
    rules:
      - alert: TocsinSchedulesOverdue
        expr: max by (shard) (tocsin_schedule_overdue) > 0 unless on (shard) tocsin_maintenance == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} schedules of shard {{ $labels.shard }} are overdue"
          runbook: tocsin help TocsinSchedulesOverdue
          console: ui/system

      - alert: TocsinRunsStartLate
        expr: histogram_quantile(0.99, sum by (le, tier) (rate(tocsin_run_start_delay_seconds_bucket{tier!="batch", limited!="yes"}[5m]))) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "one run in a hundred of the tier {{ $labels.tier }} starts {{ $value | humanizeDuration }} late or later"
          runbook: tocsin help TocsinRunsStartLate
          console: ui/system

      - alert: TocsinTimesMissed
        expr: sum(increase(tocsin_schedule_fires_total{outcome="missed_window"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "scheduled times were dropped, as the catch-up policy of their jobs says"
          runbook: tocsin help TocsinTimesMissed
          console: ui/calendar

      - alert: TocsinQueueOld
        expr: max by (tier) (tocsin_queue_oldest_age_seconds{tier!="batch"}) > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "runs of the tier {{ $labels.tier }} wait {{ $value | humanizeDuration }} for a worker"
          runbook: tocsin help TocsinQueueOld
          console: ui/

      - alert: TocsinRunsHeld
        expr: max by (team) (tocsin_runs_held_oldest_age_seconds{limit="team"}) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "runs of team {{ $labels.team }} wait {{ $value | humanizeDuration }} for a quota of the team"
          runbook: tocsin help TocsinRunsHeld
          console: ui/

      - alert: TocsinRunsFail
        expr: >
          sum by (team, task) (rate(tocsin_runs_total{result="failure"}[10m]))
          / sum by (team, task) (rate(tocsin_runs_total[10m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the {{ $labels.task }} runs of team {{ $labels.team }} fail for good"
          runbook: tocsin help TocsinRunsFail
          console: ui/runs?tab=failed

      - alert: TocsinDeadLettersGrow
        expr: sum by (kind) (tocsin_dead_letters) - sum by (kind) (tocsin_dead_letters offset 10m) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} more dead letters ({{ $labels.kind }}) than ten minutes ago"
          runbook: tocsin help TocsinDeadLettersGrow
          console: ui/

      - alert: TocsinFailuresUnresolved
        expr: sum by (team) (tocsin_failures_unresolved) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "team {{ $labels.team }} has {{ $value }} failed runs that were neither retried nor dismissed"
          runbook: tocsin help TocsinFailuresUnresolved
          console: ui/

      - alert: TocsinWorkflowsStuck
        expr: sum by (team) (tocsin_workflows_stuck) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} workflows of team {{ $labels.team }} are stuck"
          runbook: tocsin help TocsinWorkflowsStuck
          console: ui/

      - alert: TocsinDelayedTasksLate
        expr: max(tocsin_delayed_oldest_due_age_seconds) > 60 or max(min_over_time(tocsin_delayed_queue_depth[2m])) > 1000
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: delayed Celery tasks are overdue, or pile up in the broker
          runbook: tocsin help TocsinDelayedTasksLate
          console: ui/delayed

      - alert: TocsinDelayedTasksFail
        expr: sum(tocsin_delayed_tasks{status="failed"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "the broker has refused {{ $value }} delayed Celery tasks"
          runbook: tocsin help TocsinDelayedTasksFail
          console: ui/delayed?status=failed

      - alert: TocsinBrokerDown
        expr: min(tocsin_broker_up) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "a node cannot publish: its broker does not answer"
          runbook: tocsin help TocsinBrokerDown
          console: ui/system

      - alert: TocsinBrokerBlocked
        expr: max(tocsin_broker_blocked) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "RabbitMQ is short of memory or disk space and accepts no messages, so no run starts"
          runbook: tocsin help TocsinBrokerBlocked
          console: ui/system

      - alert: TocsinShardDown
        expr: min by (shard) (tocsin_shard_up) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "shard {{ $labels.shard }} does not answer a node; its jobs do not fire"
          runbook: tocsin help TocsinShardDown
          console: ui/system

      - alert: TocsinCoordinatorDown
        expr: min(tocsin_coordinator_up) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the coordinator does not answer a node, which fires nothing meanwhile"
          runbook: tocsin help TocsinCoordinatorDown
          console: ui/system

      - alert: TocsinDaysMissing
        expr: max by (shard) (tocsin_days_missing) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "shard {{ $labels.shard }} has no room for the runs of {{ $value }} of the next days"
          runbook: tocsin help TocsinDaysMissing
          console: ui/system

      - alert: TocsinSnapshotOld
        expr: max by (shard) (tocsin_snapshot_age_transactions) > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "an old snapshot keeps shard {{ $labels.shard }} from removing dead rows"
          runbook: tocsin help TocsinSnapshotOld
          console: ui/system

      - alert: TocsinServiceStalled
        expr: max by (service) (tocsin_service_stalled_seconds) > 300
        labels: {severity: warning}
        annotations:
          summary: "the service {{ $labels.service }} of a node makes no progress with an item"
          runbook: tocsin help TocsinServiceStalled
          console: ui/system

      - alert: TocsinClocksDiffer
        expr: max by (shard) (abs(tocsin_clock_ahead_seconds)) > 5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "the clock of shard {{ $labels.shard }} is {{ $value }} s away from a node's: its jobs may fire at the wrong time"
          runbook: tocsin help TocsinClocksDiffer
          console: ui/system

      - alert: TocsinWorkerLost
        expr: max(tocsin_workers{state="lost"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} workers fell silent within the last ten minutes"
          runbook: tocsin help TocsinWorkerLost
          console: ui/system

      - alert: TocsinNoWorkers
        expr: max(tocsin_workers{state="live"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "there is no worker: runs are queued and wait"
          runbook: tocsin help TocsinNoWorkers
          console: ui/system

      - alert: TocsinPartitionsUnowned
        expr: max by (shard) (tocsin_partitions) - sum by (shard) (tocsin_partitions_owned) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of shard {{ $labels.shard }} have no node that fires them"
          runbook: tocsin help TocsinPartitionsUnowned
          console: ui/system

      - alert: TocsinPartitionsDoubled
        expr: sum by (shard) (tocsin_partitions_owned) - max by (shard) (tocsin_partitions) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions of shard {{ $labels.shard }} are claimed by two nodes"
          runbook: tocsin help TocsinPartitionsDoubled
          console: ui/system

      - alert: TocsinSilent
        expr: absent(tocsin_partitions)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "no node tells the state of the cluster"
          runbook: tocsin help TocsinSilent
          console: ui/system
