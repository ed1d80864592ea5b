"""The current chapters of a team's live workflows, for a replay against other code."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from psycopg import Connection

from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.model.release import StoredArguments
from tocsin.store.run_sql.large_values import WHOLE_TASK
from tocsin.store.shards.arrays import array, key_arguments
from tocsin.store.shards.day_ranges import Days, read_in_groups
from tocsin.store.workflows import sql
from tocsin.store.workflows.pins import FUNCTION, POOL, STATE, WORKFLOW_ID, WORKFLOWS
from tocsin.store.workflows.release_needs import arguments_of
from tocsin.workflows.history.event_data import from_json
from tocsin.workflows.history.events import Event, Kind
from tocsin.workflows.values.exact_json import from_text

MAX_EVENTS, MAX_BYTES = 200, 32 * 1024  # of each workflow; the bytes are compressed ones
_OF_TEAM = f"""{WORKFLOWS} AND j.namespace = %(namespace)s
    AND (%(held)s::int2[] IS NULL OR r.partition_id = ANY(%(held)s))"""
_NEWEST = "ORDER BY created_at DESC, job_id DESC, scheduled_at DESC LIMIT %(limit)s"
# Index: runs_workflows and old_live_runs_workflows, read in their order for each state; jobs_pkey.
_PAGE = f"""
SELECT w.* FROM unnest(ARRAY['live', 'troubled']) AS s (state), LATERAL (
    SELECT r.job_id, r.scheduled_at, r.created_at, {WORKFLOW_ID}, {FUNCTION}, {POOL}, r.release
    FROM {_OF_TEAM} AND {STATE} = s.state
      AND (r.created_at, r.job_id, r.scheduled_at)
          < (coalesce(%(created_at)s::timestamptz, 'infinity'), %(job)s::uuid, %(at)s::timestamptz)
    {_NEWEST}
) w {_NEWEST}
"""
# Index: runs_pkey, jobs_pkey.
_TASKS = f"""
SELECT k.n, {WHOLE_TASK}, r.task_patches
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[])
     WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, n)
JOIN runs r USING (partition_id, job_id, scheduled_at) JOIN jobs j USING (partition_id, job_id)
WHERE ON_DAYS(r.scheduled_at)
"""
_COUNT = f"SELECT count(*) FROM {_OF_TEAM} AND {STATE} IN ('live', 'troubled')"


@dataclass(slots=True)
class LiveHistory:
    """Live workflow with the first events of its current chapter, by their numbers."""

    key: RunKey
    created_at: datetime
    workflow_id: str
    workflow: str | None
    pool: str
    release: str | None
    events: list[tuple[int, Event]] = field(default_factory=list)
    has_more: bool = False
    arguments: StoredArguments | None = None  # of a workflow without events


def count(conn: Connection[Any], namespace: str, held: list[int] | None) -> int:
    """Return the number of live workflows in the partitions `held`; None stands for all."""
    return int(conn.execute(_COUNT.encode(), {"namespace": namespace, "held": held}).fetchall()[0][0])


def page(
    conn: Connection[Any],
    namespace: str,
    held: list[int] | None,
    before: tuple[datetime, RunKey] | None,
    limit: int,
) -> list[LiveHistory]:
    """Return the newest workflows before a position."""
    created_at, key = before or (None, None)
    arguments: dict[str, Any] = {
        "created_at": created_at,
        "job": key and key.job_id,
        "at": key and key.scheduled_at,
    }
    rows = conn.execute(_PAGE.encode(), arguments | {"namespace": namespace, "held": held, "limit": limit})
    workflows = [LiveHistory(RunKey(job_id, to_micros(at)), *fields) for job_id, at, *fields in rows]

    def read(group: Sequence[LiveHistory]) -> list[tuple[Any, ...]]:
        keys = [workflow.key for workflow in group]
        limits = {
            "after": array([0] * len(keys)),
            "events": MAX_EVENTS,
            "bytes": MAX_BYTES,
            "is_shared": False,
        }
        events = conn.execute(Days.of_keys(keys).bind(sql.HISTORY).encode(), key_arguments(keys) | limits)
        return [(group[n - 1], *fields) for n, *fields in events]

    events = read_in_groups(conn, workflows, lambda workflow: workflow.key, read)
    for workflow, number, kind, at, data, has_more in events:
        workflow.events.append((number, Event(kind=Kind(kind), at=at, data=from_json(from_text(data)))))
        workflow.has_more = has_more

    def read_tasks(group: Sequence[LiveHistory]) -> list[tuple[Any, ...]]:
        keys = [workflow.key for workflow in group]
        tasks = conn.execute(Days.of_keys(keys).bind(_TASKS).encode(), key_arguments(keys))
        return [(group[n - 1], *fields) for n, *fields in tasks]

    unbegun = [workflow for workflow in workflows if not workflow.events]
    for workflow, task, patches in read_in_groups(conn, unbegun, lambda workflow: workflow.key, read_tasks):
        workflow.arguments = arguments_of(task, patches)
    return workflows
