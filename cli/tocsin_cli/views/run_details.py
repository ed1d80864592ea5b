"""Detail view of a run."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress

from tocsin.model.tasks.task_kinds import kinds_that
from tocsin_cli.views.counts import counted
from tocsin_cli.views.details import Details, value_text
from tocsin_cli.views.emit import Columns, Item, table_of
from tocsin_cli.views.job_details import task_text
from tocsin_cli.views.jobs import zone_name
from tocsin_cli.views.runs import last_traceback, reason_of, scheduled_time, status_of
from tocsin_cli.views.tables import shown_run_id
from tocsin_cli.views.times import Clock, parse_instant, span

_MAX_ATTEMPTS = 10


def run_details(run: Item, job: Item | None, causes: Sequence[Item], clock: Clock, link: str) -> Details:
    """Return the view of a run. `job` is None if it was deleted; `causes` are those of a wait."""
    zone = zone_name(job or {})
    step = run.get("step")
    fields = {
        "Status": _status_text(run, clock, zone),
        "Reason": reason_of(run) if run["status"] in ("failed", "cancelled", "skipped") else None,
        "Progress": None if run.get("progress") is None else f"{run['progress']}%",
        "Note": run.get("progressNote"),
        "Scheduled": clock.show(scheduled_time(run), zone),
        "Started": clock.show(run.get("startedAt"), zone),
        "Start delay": None if run.get("latenessSec") is None else span(max(run["latenessSec"], 0)),
        "Finished": clock.show(run.get("finishedAt"), zone),
        "Duration": None if run.get("durationSec") is None else span(max(run["durationSec"], 0)),
        "Attempt": run.get("attempt") or None,
        "HTTP status": run.get("httpStatus"),
        "Origin": next(filter(run.get, ("backfill", "notification")), run.get("origin")),
        "Workflow": step and shown_run_id(step["parentRunId"]),
        "Retry of": run.get("rerunOf") and shown_run_id(run["rerunOf"]),
        "ID": run["runId"],
    }
    attempts = run.get("attempts") or []
    attempts_heading = f"Last {_MAX_ATTEMPTS} attempts" if len(attempts) > _MAX_ATTEMPTS else "Attempts"
    columns: Columns = {
        "#": "attempt",
        "STARTED": clock.column("startedAt", zone),
        "DURATION": _duration,
        "RESULT": reason_of,
    }
    traceback_heading = "Traceback of an earlier attempt" if run["status"] == "succeeded" else "Traceback"
    task = run.get("task") or (job or {}).get("task")
    task_source = "-o json" if run.get("task") else "`tocsin job get`"
    sections = {
        "Waiting": "\n".join(line for cause in causes for line in (cause["detail"], cause["fix"]) if line),
        "Task" if run.get("task") else "Current task of the job": task
        and value_text(task_text(task), task_source),
        attempts_heading: table_of(columns)(attempts[-_MAX_ATTEMPTS:], False),
        traceback_heading: last_traceback([*attempts, run]).strip("\n"),
        "Output": run.get("output") and _output_text(run["output"]),
    }
    title = f"Run of {step['name']} in {run['jobName']}" if step else f"Run of {run['jobName']}"
    return Details(title=title, fields=fields, sections=sections, commands=_commands(run), link=link)


def _status_text(run: Item, clock: Clock, zone: str | None) -> str:
    status = status_of(run)
    if status == "blocked":
        return f"Blocked {reason_of(run)}" if run.get("upstreams") else "Blocked"
    if status == "retrying" and run.get("nextAttemptAt"):
        return f"Retrying {clock.show(run['nextAttemptAt'], zone)}"
    return status.capitalize() + (", unresolved" if run.get("unresolved") else "")


def _duration(attempt: Item) -> str | None:
    start = attempt.get("startedAt")
    end = attempt.get("finishedAt")
    return (
        span(max((parse_instant(end) - parse_instant(start)).total_seconds(), 0)) if start and end else None
    )


def _output_text(output: Item) -> str:
    if (text := output.get("text")) is None:
        return f"{counted(output['size'], 'byte')} of binary data; -o json shows them in base64"
    if output["truncated"]:
        return f"{value_text(text)}\n… truncated; the complete output had {counted(output['size'], 'byte')}"
    if "json" in (output.get("contentType") or ""):
        with suppress(ValueError, RecursionError):
            return value_text(json.loads(text))
    return value_text(text)


def _commands(run: Item) -> list[str]:
    run_id = shown_run_id(run["runId"])
    kind = run.get("kind")
    commands = {
        "workflow get": kind == "workflow",
        "run logs": kind in kinds_that(lambda kind: kind.is_process),
        "failure retry": run.get("unresolved"),
        "failure dismiss": run.get("unresolved"),
        "run watch": not run.get("finishedAt"),
    }
    return [f"tocsin {command} {run_id}" for command, applies in commands.items() if applies]
