# `promtool test rules ops/prometheus/alerts_test.yml`: each alert with what raises and clears it, and with what does
# not raise it.
rule_files: [alerts.yml]
evaluation_interval: 30s

tests:
  - name: a quiet cluster raises nothing
    interval: 30s
    input_series:
      - {series: 'tocsin_partitions{shard="a"}', values: "1024x60"}
      - {series: 'tocsin_partitions_owned{shard="a", instance="1"}', values: "500x60"}
      - {series: 'tocsin_partitions_owned{shard="a", instance="2"}', values: "524x60"}
      - {series: 'tocsin_schedule_overdue{shard="a"}', values: "0x60"}
      - {series: 'tocsin_schedule_overdue{shard="halted"}', values: "500x60"}
      - {series: 'tocsin_maintenance{shard="halted", instance="1"}', values: "1x60"}
      - {series: 'tocsin_maintenance{shard="a", instance="1"}', values: "0x60"}
      - {series: 'tocsin_schedule_fires_total{outcome="missed_window"}', values: "3x60"}
      - {series: 'tocsin_run_start_delay_seconds_bucket{tier="default", le="1"}', values: "0+100x60"}
      - {series: 'tocsin_run_start_delay_seconds_bucket{tier="default", le="+Inf"}', values: "0+100x60"}
      - {series: 'tocsin_queue_oldest_age_seconds{tier="default"}', values: "1x60"}
      - {series: 'tocsin_runs_held_oldest_age_seconds{team="web", limit="key"}', values: "9000x60"}
      - {series: 'tocsin_queue_oldest_age_seconds{tier="batch"}', values: "3000x60"}
      - {series: 'tocsin_runs_total{team="web", task="http", result="success"}', values: "0+100x60"}
      - {series: 'tocsin_runs_total{team="web", task="http", result="failure"}', values: "0+4x60"}
      - {series: 'tocsin_dead_letters{kind="run"}', values: "12x60"}
      - {series: 'tocsin_failures_unresolved{shard="a", team="web"}', values: "0x35 2x25"}
      - {series: 'tocsin_workflows_stuck{shard="a", team="web"}', values: "0x45 20x6 0x9"}
      - {series: 'tocsin_broker_up{instance="1"}', values: "1x60"}
      - {series: 'tocsin_broker_blocked{instance="1"}', values: "0x20 1 0x39"}
      - {series: 'tocsin_coordinator_up{instance="1"}', values: "1x60"}
      - {series: 'tocsin_shard_up{shard="a", instance="1"}', values: "1x60"}
      - {series: 'tocsin_service_stalled_seconds{service="permits"}', values: "20x60"}
      - {series: 'tocsin_days_missing{shard="a"}', values: "0x60"}
      - {series: 'tocsin_snapshot_age_transactions{shard="a"}', values: "900x60"}
      - {series: 'tocsin_clock_ahead_seconds{shard="a", instance="1"}', values: "-0.2x60"}
      - {series: 'tocsin_workers{state="live"}', values: "2x60"}
      - {series: 'tocsin_workers{state="lost"}', values: "0x60"}
    alert_rule_test:
      - {eval_time: 25m, alertname: TocsinSchedulesOverdue}
      - {eval_time: 25m, alertname: TocsinRunsStartLate}
      - {eval_time: 25m, alertname: TocsinTimesMissed}
      - {eval_time: 25m, alertname: TocsinQueueOld}
      - {eval_time: 25m, alertname: TocsinRunsHeld}
      - {eval_time: 25m, alertname: TocsinRunsFail}
      - {eval_time: 25m, alertname: TocsinDeadLettersGrow}
      - {eval_time: 25m, alertname: TocsinFailuresUnresolved}
      - {eval_time: 25m, alertname: TocsinWorkflowsStuck}
      - {eval_time: 25m, alertname: TocsinDelayedTasksLate}
      - {eval_time: 25m, alertname: TocsinDelayedTasksFail}
      - {eval_time: 25m, alertname: TocsinBrokerDown}
      - {eval_time: 25m, alertname: TocsinBrokerBlocked}
      - {eval_time: 25m, alertname: TocsinShardDown}
      - {eval_time: 25m, alertname: TocsinCoordinatorDown}
      - {eval_time: 25m, alertname: TocsinDaysMissing}
      - {eval_time: 25m, alertname: TocsinSnapshotOld}
      - {eval_time: 25m, alertname: TocsinServiceStalled}
      - {eval_time: 25m, alertname: TocsinClocksDiffer}
      - {eval_time: 25m, alertname: TocsinWorkerLost}
      - {eval_time: 25m, alertname: TocsinNoWorkers}
      - {eval_time: 25m, alertname: TocsinPartitionsUnowned}
      - {eval_time: 25m, alertname: TocsinPartitionsDoubled}
      - {eval_time: 25m, alertname: TocsinSilent}

  - name: a sick cluster raises each, and a recovered one clears it
    interval: 30s
    input_series:
      - {series: 'tocsin_maintenance{shard="a", instance="1"}', values: "0x130"}
      - {series: 'tocsin_partitions{shard="a"}', values: "512x130"}
      - {series: 'tocsin_partitions_owned{shard="a", instance="1"}', values: "500x60 512x70"}
      - {series: 'tocsin_partitions{shard="b"}', values: "512x130"}
      - {series: 'tocsin_partitions_owned{shard="b", instance="1"}', values: "512x130"}
      - {series: 'tocsin_partitions_owned{shard="b", instance="2"}', values: "7x60 0x70"}
      - {series: 'tocsin_schedule_overdue{shard="a"}', values: "0x10 5x49 0x70"}
      - {series: 'tocsin_schedule_fires_total{outcome="missed_window"}', values: "0x44 2x90"}
      - {series: 'tocsin_run_start_delay_seconds_bucket{tier="default", le="5"}', values: "0+50x60 3100+100x70"}
      - {series: 'tocsin_run_start_delay_seconds_bucket{tier="default", le="10"}', values: "0+100x130"}
      - {series: 'tocsin_run_start_delay_seconds_bucket{tier="default", le="+Inf"}', values: "0+100x130"}
      - {series: 'tocsin_queue_oldest_age_seconds{tier="default"}', values: "90x60 1x70"}
      - {series: 'tocsin_runs_held_oldest_age_seconds{team="web", limit="team"}', values: "900x60 5x70"}
      - {series: 'tocsin_runs_total{team="web", task="http", result="success"}', values: "0+90x130"}
      - {series: 'tocsin_runs_total{team="web", task="http", result="failure"}', values: "0+10x60 600x70"}
      - {series: 'tocsin_dead_letters{kind="run"}', values: "12x40 15x90"}
      - {series: 'tocsin_failures_unresolved{shard="a", team="web"}', values: "2x60 0x70"}
      - {series: 'tocsin_workflows_stuck{shard="a", team="web"}', values: "12x60 0x70"}
      - {series: 'tocsin_workflows_stuck{shard="b", team="web"}', values: "8x60 0x70"}
      - {series: 'tocsin_workflows_stuck{shard="b", team="search"}', values: "0x130"}
      - {series: 'tocsin_broker_up{instance="1"}', values: "1x130"}
      - {series: 'tocsin_broker_blocked{instance="1"}', values: "1x60 0x70"}
      - {series: 'tocsin_broker_up{instance="2"}', values: "0x60 1x70"}
      - {series: 'tocsin_coordinator_up{instance="1"}', values: "0x60 1x70"}
      - {series: 'tocsin_shard_up{shard="a", instance="1"}', values: "0x60 1x70"}
      - {series: 'tocsin_service_stalled_seconds{service="permits"}', values: "0+30x60 0x70"}
      - {series: 'tocsin_days_missing{shard="b"}', values: "2x60 0x70"}
      - {series: 'tocsin_snapshot_age_transactions{shard="b"}', values: "0+1000x60 0x70"}
      - {series: 'tocsin_clock_ahead_seconds{shard="b", instance="1"}', values: "-3600x60 0x70"}
      - {series: 'tocsin_workers{state="live"}', values: "0x60 2x70"}
      - {series: 'tocsin_workers{state="lost"}', values: "2x60 0x70"}
    alert_rule_test:
      - eval_time: 5m30s # the first minute is waited for
        alertname: TocsinSchedulesOverdue
      - eval_time: 25m
        alertname: TocsinSchedulesOverdue
        exp_alerts:
          - exp_labels: {severity: critical, shard: a}
            exp_annotations:
              summary: 5 schedules of shard a are overdue
              runbook: tocsin help TocsinSchedulesOverdue
              console: ui/system
      - eval_time: 25m
        alertname: TocsinRunsStartLate
        exp_alerts:
          - exp_labels: {severity: warning, tier: default}
            exp_annotations:
              summary: one run in a hundred of the tier default starts 9.9s late or later
              runbook: tocsin help TocsinRunsStartLate
              console: ui/system
      - eval_time: 25m
        alertname: TocsinTimesMissed
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: scheduled times were dropped, as the catch-up policy of their jobs says
              runbook: tocsin help TocsinTimesMissed
              console: ui/calendar
      - eval_time: 25m
        alertname: TocsinQueueOld
        exp_alerts:
          - exp_labels: {severity: warning, tier: default}
            exp_annotations:
              summary: runs of the tier default wait 1m 30s for a worker
              runbook: tocsin help TocsinQueueOld
              console: ui/
      - eval_time: 25m
        alertname: TocsinRunsHeld
        exp_alerts:
          - exp_labels: {severity: warning, team: web}
            exp_annotations:
              summary: runs of team web wait 15m 0s for a quota of the team
              runbook: tocsin help TocsinRunsHeld
              console: ui/
      - eval_time: 25m
        alertname: TocsinRunsFail
        exp_alerts:
          - exp_labels: {severity: warning, team: web, task: http}
            exp_annotations:
              summary: 10% of the http runs of team web fail for good
              runbook: tocsin help TocsinRunsFail
              console: ui/runs?tab=failed
      - eval_time: 25m
        alertname: TocsinDeadLettersGrow
        exp_alerts:
          - exp_labels: {severity: warning, kind: run}
            exp_annotations:
              summary: 3 more dead letters (run) than ten minutes ago
              runbook: tocsin help TocsinDeadLettersGrow
              console: ui/
      - eval_time: 25m
        alertname: TocsinFailuresUnresolved
        exp_alerts:
          - exp_labels: {severity: warning, team: web}
            exp_annotations:
              summary: team web has 2 failed runs that were neither retried nor dismissed
              runbook: tocsin help TocsinFailuresUnresolved
              console: ui/
      - eval_time: 25m
        alertname: TocsinWorkflowsStuck
        exp_alerts:
          - exp_labels: {severity: warning, team: web}
            exp_annotations:
              summary: 20 workflows of team web are stuck
              runbook: tocsin help TocsinWorkflowsStuck
              console: ui/
      - eval_time: 25m
        alertname: TocsinBrokerDown
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "a node cannot publish: its broker does not answer"
              runbook: tocsin help TocsinBrokerDown
              console: ui/system
      - eval_time: 25m
        alertname: TocsinBrokerBlocked
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "RabbitMQ is short of memory or disk space and accepts no messages, so no run starts"
              runbook: tocsin help TocsinBrokerBlocked
              console: ui/system
      - eval_time: 25m
        alertname: TocsinShardDown
        exp_alerts:
          - exp_labels: {severity: critical, shard: a}
            exp_annotations:
              summary: shard a does not answer a node; its jobs do not fire
              runbook: tocsin help TocsinShardDown
              console: ui/system
      - eval_time: 25m
        alertname: TocsinCoordinatorDown
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: the coordinator does not answer a node, which fires nothing meanwhile
              runbook: tocsin help TocsinCoordinatorDown
              console: ui/system
      - eval_time: 25m
        alertname: TocsinDaysMissing
        exp_alerts:
          - exp_labels: {severity: warning, shard: b}
            exp_annotations:
              summary: shard b has no room for the runs of 2 of the next days
              runbook: tocsin help TocsinDaysMissing
              console: ui/system
      - eval_time: 25m
        alertname: TocsinSnapshotOld
        exp_alerts:
          - exp_labels: {severity: warning, shard: b}
            exp_annotations:
              summary: an old snapshot keeps shard b from removing dead rows
              runbook: tocsin help TocsinSnapshotOld
              console: ui/system
      - eval_time: 25m
        alertname: TocsinServiceStalled
        exp_alerts:
          - exp_labels: {severity: warning, service: permits}
            exp_annotations:
              summary: the service permits of a node makes no progress with an item
              runbook: tocsin help TocsinServiceStalled
              console: ui/system
      - eval_time: 25m
        alertname: TocsinClocksDiffer
        exp_alerts:
          - exp_labels: {severity: critical, shard: b}
            exp_annotations:
              summary: "the clock of shard b is 3600 s away from a node's: its jobs may fire at the wrong time"
              runbook: tocsin help TocsinClocksDiffer
              console: ui/system
      - eval_time: 25m
        alertname: TocsinWorkerLost
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: 2 workers fell silent within the last ten minutes
              runbook: tocsin help TocsinWorkerLost
              console: ui/system
      - eval_time: 25m
        alertname: TocsinNoWorkers
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "there is no worker: runs are queued and wait"
              runbook: tocsin help TocsinNoWorkers
              console: ui/system
      - eval_time: 25m
        alertname: TocsinPartitionsUnowned
        exp_alerts:
          - exp_labels: {severity: critical, shard: a}
            exp_annotations:
              summary: 12 partitions of shard a have no node that fires them
              runbook: tocsin help TocsinPartitionsUnowned
              console: ui/system
      - eval_time: 25m
        alertname: TocsinPartitionsDoubled
        exp_alerts:
          - exp_labels: {severity: warning, shard: b}
            exp_annotations:
              summary: 7 partitions of shard b are claimed by two nodes
              runbook: tocsin help TocsinPartitionsDoubled
              console: ui/system
      # All causes end after 30 minutes.
      - {eval_time: 60m, alertname: TocsinSchedulesOverdue}
      - {eval_time: 60m, alertname: TocsinRunsStartLate}
      - {eval_time: 60m, alertname: TocsinTimesMissed}
      - {eval_time: 60m, alertname: TocsinQueueOld}
      - {eval_time: 60m, alertname: TocsinRunsHeld}
      - {eval_time: 60m, alertname: TocsinRunsFail}
      - {eval_time: 60m, alertname: TocsinDeadLettersGrow}
      - {eval_time: 60m, alertname: TocsinFailuresUnresolved}
      - {eval_time: 60m, alertname: TocsinWorkflowsStuck}
      - {eval_time: 60m, alertname: TocsinBrokerDown}
      - {eval_time: 60m, alertname: TocsinBrokerBlocked}
      - {eval_time: 60m, alertname: TocsinShardDown}
      - {eval_time: 60m, alertname: TocsinCoordinatorDown}
      - {eval_time: 60m, alertname: TocsinDaysMissing}
      - {eval_time: 60m, alertname: TocsinSnapshotOld}
      - {eval_time: 60m, alertname: TocsinServiceStalled}
      - {eval_time: 60m, alertname: TocsinClocksDiffer}
      - {eval_time: 60m, alertname: TocsinWorkerLost}
      - {eval_time: 60m, alertname: TocsinNoWorkers}
      - {eval_time: 60m, alertname: TocsinPartitionsUnowned}
      - {eval_time: 60m, alertname: TocsinPartitionsDoubled}

  - name: delayed tasks are overdue and refused, then pile up in the broker
    interval: 30s
    input_series:
      - {series: 'tocsin_delayed_oldest_due_age_seconds{shard="a"}', values: "0x9 90x19 0x90"}
      - {series: 'tocsin_delayed_tasks{shard="a",status="failed"}', values: "0x9 2x19 0x90"}
      - {series: 'tocsin_delayed_tasks{shard="a",status="waiting"}', values: "900x120"}
      - {series: 'tocsin_delayed_queue_depth', values: "0x59 5000x29 0x30"}
    alert_rule_test:
      - {eval_time: 4m, alertname: TocsinDelayedTasksLate}
      - {eval_time: 4m, alertname: TocsinDelayedTasksFail}
      - eval_time: 10m
        alertname: TocsinDelayedTasksLate
        exp_alerts: &delayed_tasks_late
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: delayed Celery tasks are overdue, or pile up in the broker
              runbook: tocsin help TocsinDelayedTasksLate
              console: ui/delayed
      - eval_time: 10m
        alertname: TocsinDelayedTasksFail
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: the broker has refused 2 delayed Celery tasks
              runbook: tocsin help TocsinDelayedTasksFail
              console: ui/delayed?status=failed
      - {eval_time: 25m, alertname: TocsinDelayedTasksLate}
      - {eval_time: 40m, alertname: TocsinDelayedTasksLate, exp_alerts: *delayed_tasks_late}
      - {eval_time: 55m, alertname: TocsinDelayedTasksLate}
      - {eval_time: 55m, alertname: TocsinDelayedTasksFail}

  - name: no node reports, until one does again
    interval: 30s
    input_series:
      - {series: 'tocsin_partitions{shard="a"}', values: "1024x5 _x24 1024x30"}
    alert_rule_test:
      - eval_time: 12m
        alertname: TocsinSilent
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: no node tells the state of the cluster
              runbook: tocsin help TocsinSilent
              console: ui/system
      - {eval_time: 20m, alertname: TocsinSilent}
