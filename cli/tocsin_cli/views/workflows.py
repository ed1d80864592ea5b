"""Table and detail view of workflows."""

from __future__ import annotations

import json
from collections.abc import Mapping

from tocsin.model.status import LIVE
from tocsin_cli.views.details import Details, value_text
from tocsin_cli.views.emit import Columns, Item, Table, table_of
from tocsin_cli.views.times import Clock, parse_instant, span


def status_of(run: Item, state: Item) -> str:
    """Return `waiting` or `running` for a live workflow, whatever the status of its run is."""
    if run["status"] not in LIVE:
        return "cancelled (terminated)" if state.get("terminated") else str(run["status"])
    if state.get("paused") or run["reason"] == "paused":  # a pending child has only the reason
        return "paused"
    if run["reason"] == "limit" or (state.get("wakesAt") and not run["startedAt"]):
        return "waiting"
    return "running (stuck)" if state.get("problem") else "running"


def workflow_table(clock: Clock) -> Table:
    """Return the table of a list of workflows."""
    columns: Columns = {
        "WORKFLOW": "workflowId",
        "FUNCTION": "workflow",
        "STATUS": lambda item: status_of(item, item),
        "STARTED": clock.column("startedAt"),
        "REASON": _reason,
        "RUN": "runId",
    }
    return table_of(columns, wide=("RUN",))


def _reason(item: Item) -> str | None:
    waits_for = item.get("waitsFor") and f"waits for {item['waitsFor']}"
    return item.get("problem") or item["error"] or waits_for or item["reason"] or None


def workflow_details(run: Item, workflow: Item, clock: Clock, link: str) -> Details:
    """Return the detail view of a run and its description, whose values are decrypted."""
    name = workflow["workflowId"]
    pending = workflow["pending"]
    zone = clock.zone(run)
    end = parse_instant(run["finishedAt"]) if run["finishedAt"] else clock.now
    fields = {
        "Status": status_of(run, workflow),
        "Function": workflow["workflow"],
        "Release": workflow.get("release"),
        "Waits for": workflow["waitsFor"],
        "Wakes": clock.show(workflow["wakesAt"], zone),
        "Problem": workflow["problem"],
        "Error": None if workflow["problem"] or workflow["paused"] else run["error"],
        "Started": clock.show(run["startedAt"], zone),
        "Duration": run["startedAt"]
        and span(max((end - parse_instant(run["startedAt"])).total_seconds(), 0)),
        "Run": run["runId"],
        "Parent": workflow.get("parentId") or workflow["parentRunId"],
        "Newer run": workflow["nextRunId"],
        "Labels": ", ".join(f"{key}={value}" for key, value in workflow["labels"].items()),
        "Context": ", ".join(f"{key}={value}" for key, value in workflow.get("context", {}).items()),
        **{kind.capitalize(): ", ".join(workflow[kind]) for kind in ("signals", "queries", "updates")},
    }
    pending_columns: Columns = {
        "NAME": "name",
        "STATUS": lambda item: status_of(item, {}) if item["kind"] == "workflow" else item["status"],
        "ATTEMPT": lambda item: item["failures"] + 1,
        "NEXT": clock.column("nextAttemptAt", zone),
        "RUN": "runId",
        "ERROR": "error",
    }
    heartbeat_columns: Columns = {
        "NAME": "name",
        "TIME": clock.column("heartbeatAt", zone),
        "DETAILS": lambda item: json.dumps(item["heartbeatDetails"], ensure_ascii=False)[:200],
    }
    message_columns: Columns = {
        "KIND": "kind",
        "NAME": "name",
        "STATE": "state",
        "TIME": clock.column("at", zone),
        "ERROR": "error",
    }
    stacks = [
        "\n".join(f"{frame['place']}\n  {frame['source']}".rstrip() for frame in stack)
        for stack in workflow["stacks"]
    ]
    tracebacks = (failure.get("traceback") for failure in (run, *pending))
    origin = workflow.get("origin") or {}
    sections = {
        "Input": _input(workflow),
        "Result": _result(run.get("output")),
        "Waits in": "\n\n".join(stacks),
        f"Pending ({workflow['pendingCount']})": table_of(pending_columns)(pending, False),
        "Last heartbeats": table_of(heartbeat_columns)(
            [item for item in pending if item.get("heartbeatAt")], False
        ),
        "Messages": table_of(message_columns)(workflow["messages"], False),
        f"Raised in {origin.get('name')}": _traceback(origin.get("traceback")),
        "Traceback": _traceback(next(filter(None, tracebacks), None)),
    }
    reset = f"tocsin workflow reset {run['runId']}"
    if run["status"] != "failed" or workflow["awaited"] or workflow["nextRunId"]:
        commands = []
    elif event := origin.get("resetEvent"):
        commands = [
            f"{reset} --repeat-failed  # repeats {origin['name']} (one attempt) with its idempotency key",
            f"{reset} --event {event}  # or repeats all work after that event, with new keys",
        ]
    else:
        commands = [
            f"{reset}  # continue from the failure",
            f"tocsin run retry {run['runId']}  # or start over, if the workflow has undone its work",
        ]
    return Details(title=f"Workflow {name}", fields=fields, sections=sections, commands=commands, link=link)


def _traceback(traceback: str | Item | None) -> str | None:
    if traceback is None or isinstance(traceback, str):
        return traceback
    return "encrypted; set TOCSIN_WORKFLOW_CODEC to read it"


def _input(workflow: Item) -> str:
    from tocsin.workflows.values.data import display_json

    lines = [display_json(value) for value in workflow["args"]]
    lines += [f"{name}={display_json(value)}" for name, value in workflow["kwargs"].items()]
    return value_text("\n".join(lines))


def _result(output: Mapping[str, str] | None) -> str | None:
    text = (output or {}).get("text")
    try:
        return text and value_text(json.dumps(json.loads(text), ensure_ascii=False, indent=2))
    except ValueError:  # it was truncated
        return value_text(text)
