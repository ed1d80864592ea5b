"""The releases of live workflows: assign and change them.

`runs.release` routes a run. A workflow is pinned when a worker of that release has found that its code fits.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from psycopg import AsyncConnection, Connection

from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.model.release import BUILT_IN, Release
from tocsin.store.shards.arrays import array, key_arguments, text_array
from tocsin.store.shards.connections import named_rows
from tocsin.store.shards.day_ranges import Days, groups
from tocsin.store.shards.wakeups import NOTIFY
from tocsin.store.transitions import details, workflows

_KEYS = "%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[]"
_OF_RUN = "x.partition_id = r.partition_id AND x.job_id = r.job_id AND x.scheduled_at = r.scheduled_at"
EVENTS = f"workflow_events x WHERE {_OF_RUN} AND ON_DAYS(x.scheduled_at)"
FUNCTION = "coalesce(r.own, j.definition) #>> '{task,workflow,name}'"
WORKFLOW_ID = "coalesce(r.own #>> '{task,workflow,workflowId}', j.name)"
POOL = "coalesce(r.own ->> 'pool', j.pool)"
STATE = "workflow_state(r.task_kind, r.status, r.reason, r.attempt, r.own)"
# Selects the teams' own live workflows `r` with their jobs `j`.
WORKFLOWS = f"""live_runs r JOIN jobs j USING (partition_id, job_id)
    WHERE r.task_kind = 'workflow' AND starts_with({FUNCTION}, '{BUILT_IN}') IS NOT TRUE"""

# A workflow that a worker has passed on counts as troubled; a delayed one that was moved has not started.
_IS_UNBEGUN = f"""{STATE} IN ('live', 'troubled') AND ({STATE} = 'troubled' OR r.started_at IS NULL)
    AND r.own IS NULL AND r.release = ANY(%(releases)s) AND r.is_pinned IS NOT TRUE"""
# Index: runs_workflows.
_UNBEGUN = f"SELECT r.job_id, r.scheduled_at FROM live_runs r WHERE {_IS_UNBEGUN}"
# Index: runs_workflows.
_LOCK_UNBEGUN = f"""
SELECT r.job_id, r.scheduled_at FROM runs r WHERE {_IS_UNBEGUN} AND ON_DAYS(r.scheduled_at)
FOR NO KEY UPDATE SKIP LOCKED
"""
_CHOSEN = f"""unnest({_KEYS}) AS k (partition_id, job_id, scheduled_at)
    JOIN runs r USING (partition_id, job_id, scheduled_at)"""
# Index: runs_pkey, jobs_pkey.
_LOCK_IDLE = f"""
SELECT r.job_id, r.scheduled_at, {POOL} AS pool FROM {_CHOSEN} JOIN jobs j USING (partition_id, job_id)
WHERE j.namespace = %(namespace)s AND r.task_kind = 'workflow' AND r.finished_at IS NULL AND r.lease_token IS NULL
  AND ON_DAYS(r.scheduled_at)
FOR NO KEY UPDATE OF r SKIP LOCKED
"""
# Index: workflow_events_pkey. A statement of its own, so that its snapshot is newer than the locks.
_LAST_EVENTS = f"""
SELECT job_id, scheduled_at, coalesce((SELECT max(number) FROM {EVENTS}), 0)
FROM unnest({_KEYS}) AS r (partition_id, job_id, scheduled_at)
"""
# Index: runs_pkey. Cost: the activities of these workflows. One in a pool without releases stays as it is.
_LOCK_ACTIVITIES = f"""
SELECT r.job_id, r.scheduled_at FROM unnest({_KEYS}) AS k (part, job, at), LATERAL (
    SELECT job_id, scheduled_at FROM runs WHERE partition_id = k.part AND job_id = own_job_id(k.part, k.job, k.at)
      AND scheduled_at BETWEEN k.at AND k.at + interval '1 hour' AND task_kind = 'activity' AND finished_at IS NULL
      AND (release IS NOT NULL OR NOT own ? 'pool') AND ON_DAYS(scheduled_at)
    ORDER BY scheduled_at FOR NO KEY UPDATE
) r
"""


class Assignment(NamedTuple):
    """Release of a workflow whose lease has this token."""

    key: RunKey
    token: UUID
    release: str | None
    is_pinned: bool


async def assign(conn: AsyncConnection[Any], assignments: Sequence[Assignment]) -> None:
    """Store the releases of workflows whose leases are still held."""
    for group in groups(assignments, lambda assignment: assignment.key):
        keys, tokens, releases, pins = zip(*group, strict=True)
        arguments = {"tokens": array(tokens), "releases": text_array(releases), "pins": array(pins)}
        await conn.execute(
            Days.of_keys(keys).bind(details.ASSIGN_RELEASE).encode(), key_arguments(keys) | arguments
        )


def unbegun_days(conn: Connection[Any], releases: Sequence[str]) -> list[Days]:
    """Return the days for `free_unbegun`, a few for each transaction."""
    keys = [_key(*row) for row in conn.execute(_UNBEGUN.encode(), {"releases": list(releases)})]
    return [Days.of_keys(group) for group in groups(keys, lambda key: key)]


def free_unbegun(conn: Connection[Any], releases: Sequence[str], days: Days) -> None:
    """Route the workflows anew that were passed or moved to these releases, and that none has begun."""
    rows = conn.execute(days.bind(_LOCK_UNBEGUN).encode(), {"releases": list(releases)})
    _route(conn, [_key(*row) for row in rows], None)


def move(
    conn: Connection[Any], namespace: str, release: Release, checked: Mapping[RunKey, int]
) -> list[RunKey]:
    """Move workflows and their activities to a release, and return the moved ones.

    `checked` has the last event of each. A workflow with further events, or in a workflow task, is left out. The
    transaction locks the days of all, so the caller passes one of their `groups`.
    """
    days = Days.with_children(checked)
    idle = named_rows(conn, days.bind(_LOCK_IDLE), key_arguments(list(checked)) | {"namespace": namespace})
    if (
        not (keys := [_key(row.job_id, row.scheduled_at) for row in idle if row.pool in release.pools])
        or namespace not in release.teams
    ):
        return []
    last_events = conn.execute(days.bind(_LAST_EVENTS).encode(), key_arguments(keys))
    if moved := [key for job_id, at, number in last_events if checked[key := _key(job_id, at)] == number]:
        activities = conn.execute(days.bind(_LOCK_ACTIVITIES).encode(), key_arguments(moved))
        _route(conn, moved + [_key(*row) for row in activities], release.name)
    return moved


def _route(conn: Connection[Any], keys: Sequence[RunKey], release: str | None) -> None:
    if keys:
        days = Days.of_keys(keys)
        conn.execute(days.bind(details.CHANGE_RELEASE).encode(), key_arguments(keys) | {"release": release})
        conn.execute(days.bind(workflows.RECALL).encode(), key_arguments(keys))
        conn.execute(NOTIFY)


def _key(job_id: UUID, scheduled_at: datetime) -> RunKey:
    return RunKey(job_id, to_micros(scheduled_at))
