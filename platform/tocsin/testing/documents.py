"""Workflows of the test environment in the form of the API."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import datetime
from typing import Any

from tocsin.ids import format_job_id, parse_run_id
from tocsin.model.responses import RunOut
from tocsin.workflows.history.events import Kind
from tocsin.workflows.simulator.simulated_run import SimulatedRun
from tocsin.workflows.simulator.simulation import reason_of

_EMPTY_RUN = {name: None for name, field in RunOut.model_fields.items() if field.is_required()}


def run_of(run: SimulatedRun) -> dict[str, Any]:
    """Return the response of GET /workflows/{workflowId}."""
    key = parse_run_id(run.run_id)
    fields: dict[str, Any] = {
        "run_id": run.run_id,
        "job_id": key and format_job_id(key.job_id),
        "kind": "workflow",
        "job_name": run.workflow_id.partition("/")[0],
        "nominal_time": run.created_at,
        "created_at": run.created_at,
        "origin": "workflow" if "/" in run.workflow_id else "manual",
        "attempt": int(run.started_at is not None),
        "attempts": [],
        "cancel_requested": False,
        "redriven": False,
        **_state(run),
    }
    if run.end and run.end.kind is Kind.SUCCEEDED:
        text = json.dumps(run.end.data["result"], ensure_ascii=False)
        output = {"content_type": "application/json", "size": len(text.encode()), "truncated": False}
        fields["output"] = output | {"text": text}
    elif run.end:
        fields["traceback"] = run.end.data.get("traceback")
    return RunOut.model_validate(_EMPTY_RUN | fields).model_dump(mode="json", by_alias=True)


def _state(run: SimulatedRun) -> dict[str, Any]:
    state = {"status": run.status, "started_at": run.started_at}
    if run.end is None:
        return state | {"reason": "sleeping" if run.started_at else "limit" if run.is_held else None}
    return state | {"finished_at": run.end.at, "error": run.end.data.get("error"), **reason_of(run.end)}


def listed(run: SimulatedRun) -> dict[str, Any]:
    """Return an item of GET /workflows."""
    parent = run.parent and run.parent.workflow_id
    fields = {"workflow_id": run.workflow_id, "parent_id": parent, "run_id": run.run_id, "labels": run.labels}
    state = {
        name: value.isoformat() if isinstance(value, datetime) else value
        for name, value in _state(run).items()
    }
    return fields | state | {"workflow": run.workflow.name}


def matches(run: SimulatedRun, query: Mapping[str, Any]) -> bool:
    """Return whether a workflow has all filters of GET /workflows, except for its parent. None is ever stuck."""
    start, end = (datetime.fromisoformat(query[name]) if name in query else None for name in ("from", "to"))
    return (
        query.get("workflow", run.workflow.name) == run.workflow.name
        and run.status in query.get("status", run.status).split(",")
        and {f"{name}={text}" for name, text in run.labels.items()}.issuperset(query.get("label", ()))
        and query.get("search", "").lower() in run.workflow_id.partition("/")[0].lower()
        and (start is None or start <= run.created_at)
        and (end is None or run.created_at < end)
        and "stuck" not in query
    )


def item_of(run: SimulatedRun, number: int) -> dict[str, Any]:
    """Return the item of a stream with this ID."""
    at, value, source = run.stream[number - 1]
    origin = {
        "activity": source and source.name,
        "runId": source and source.run_id,
        "attempt": source and source.attempt,
    }
    return {"id": number, "position": str(number), "at": at.isoformat(), "value": value, **origin}
