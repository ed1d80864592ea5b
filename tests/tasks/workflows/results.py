"""Results of workflows on real workers, after a check of their histories."""

from __future__ import annotations

import json
from collections import Counter
from typing import Any

from tests.support.workflows import Shop
from tocsin.ids import parse_run_id
from tocsin.workflows.definitions import workflows
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.history.events import Event, Kind
from tocsin.workflows.values.exact_json import from_text
from workflows import ledger, shop, shop_next  # noqa: F401  # registers the workflows for the replay


def ended(running: Shop, run_id: str) -> dict[str, Any]:
    """Wait for the run to end, check its history, and return the run."""
    run = running.platform.wait_for_end(run_id)
    key = parse_run_id(run_id)
    assert key is not None
    rows = running.platform.database.execute(
        "SELECT number, kind, at, data FROM workflow_events WHERE job_id = %s AND scheduled_at = %s ORDER BY number",
        (key.job_id, key.scheduled_at),
    ).fetchall()
    assert [row[0] for row in rows] == list(range(1, len(rows) + 1)), "the history has a gap"
    history = [Event(kind=Kind(kind), at=at, data=from_text(data)) for _, kind, at, data in rows]
    ends = Counter(event.seq for event in history if event.kind is Kind.ACTIVITY_ENDED)
    assert set(ends.values()) <= {1}, "a result was taken twice"
    assert [event.kind for event in history if event.kind in (Kind.SUCCEEDED, Kind.FAILED)] == [
        history[-1].kind
    ]
    name = running.platform.client.get(f"/jobs/{run['jobId']}").json()["task"]["workflow"]["name"]
    Execution(workflows[name], run_id).replay(history)  # what was recorded replays
    return run


def result_of(run: dict[str, Any]) -> Any:
    assert run["status"] == "succeeded", run["error"]
    return json.loads(run["output"]["text"])
