"""Table of all operations, joined from the modules in `routes`."""

from __future__ import annotations

from tocsin_api.http.request import Operation
from tocsin_api.routes import (
    access,
    backfills,
    batches,
    calendar,
    callbacks,
    dead_letters,
    delayed_tasks,
    explain_run,
    explain_time,
    findings,
    health,
    job_dependencies,
    job_search,
    job_sets,
    jobs,
    lateness,
    logs,
    maintenance,
    queues,
    quotas,
    retry_preview,
    run_search,
    run_summary,
    runs,
    schedule_preview,
    secrets,
    service_levels,
    short_run_ids,
    start_now,
    task_reports,
    teams,
    waiting_runs,
    waits,
    workers,
)
from tocsin_api.routes.workflows import (
    releases,
    workflow_actions,
    workflow_description,
    workflow_list,
    workflow_resets,
    workflow_stream,
    workflow_timeline,
)

# In this order, so that a fixed path such as `/runs/summary` comes before `/runs/{run_id}`.
_MODULES = (
    job_search, jobs, job_dependencies,
    job_sets, run_search, run_summary, lateness, waiting_runs, retry_preview, batches, short_run_ids, runs,
    explain_time, explain_run, callbacks, task_reports, backfills, logs, secrets, dead_letters,
    workflow_actions, workflow_resets, workflow_list, workflow_timeline,
    delayed_tasks,
    quotas, access, schedule_preview, health, calendar, service_levels, workers, queues, maintenance, findings, waits,
    workflow_description, workflow_stream, start_now, releases, teams,
)  # fmt: skip
OPERATIONS: tuple[Operation, ...] = tuple(row for module in _MODULES for row in module.OPERATIONS)
