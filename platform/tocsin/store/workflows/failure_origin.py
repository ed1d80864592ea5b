"""Origin of a workflow's failure: the activity or innermost child whose exception was passed up to it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from sqlalchemy import Connection, literal_column, select

from tocsin.ids import RunKey, own_run, parse_run_id
from tocsin.model.policy import is_unrepeatable
from tocsin.model.status import RunStatus
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.store.runs.manual import run_condition
from tocsin.store.schema.tables import runs
from tocsin.store.workflows import timeline
from tocsin.store.workflows.sql import repair_policy

_MAX_DEPTH = 5
_MAX_SPANS = 500
_FAILED = timeline.SpanFilter(status="failed", fold=True)


@dataclass(frozen=True, slots=True, kw_only=True)
class Origin:
    """Failed run. `reset_event` is set if a repair does not repeat it; a reset to that event does."""

    run_id: str
    name: str
    traceback: Any
    reset_event: int | None


def find(conn: Connection, key: RunKey) -> Origin | None:
    """Return None unless an activity or a child has failed the workflow. Cost: reads each history on the way."""
    origin = None
    event = None
    run = _read(conn, key)
    for _ in range(_MAX_DEPTH):
        if run.task_kind != WORKFLOW or run.status != RunStatus.FAILED:
            break
        spans = timeline.read(conn, key, _FAILED, after=0, limit=_MAX_SPANS).spans
        spans = [
            span for span in spans if span.has_run and span.error and span.error[:100] in (run.error or "")
        ]
        if not spans:
            break
        span = spans[-1]
        key = parse_run_id(span.earlier_run or "") or own_run(key, span.seq)
        event = event or span.ended_by
        if (
            run := _read(conn, key)
        ) is None:  # a reset has reused the outcome of a run that is no longer kept
            break
        reset_event = event if is_unrepeatable(run.retry_policy or {}) else None
        origin = Origin(run_id=str(key), name=span.name, traceback=run.traceback, reset_event=reset_event)
    return origin


def _read(conn: Connection, key: RunKey) -> Any:
    columns: tuple[Any, ...] = (
        *runs.c["task_kind", "status", "error", "traceback"],
        literal_column(repair_policy("runs")).label("retry_policy"),
    )
    return conn.execute(select(*columns).where(run_condition(key))).first()
