"""Live runs of edited jobs: work that has not begun follows the edit, and work that has begun keeps its task.

Nodes and workers read the current definition, so only what a run has copied from its job changes here. The caller
has locked the jobs. Triggers and rows of `gate_queue` precede jobs in the order of locks, so locked ones are skipped:
a node is sending these runs, as it could have done just before the edit.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any
from uuid import UUID

import psycopg

from tocsin.config.task_kinds import WORKFLOW
from tocsin.ids import partition_of
from tocsin.model.defaults import stored_parts
from tocsin.model.job import JobDocument
from tocsin.store.concurrency.sql import IS_ACTIVE
from tocsin.store.edits import stopping
from tocsin.store.edits.sql import LIVE_RUNS, LOCK_RUNS, SAME_JOB, SAME_RUN
from tocsin.store.jobs.next_trigger import has_overlap_policy
from tocsin.store.run_sql.accounts import HAS_BEGUN
from tocsin.store.run_sql.overlap_queue import RELEASE_OF_JOBS
from tocsin.store.run_sql.routing import SEND_AGAIN
from tocsin.store.shards.arrays import array, json_text
from tocsin.store.shards.wakeups import NOTIFY
from tocsin.workflows.exact_json import changed_body, task_with_body

_KEY = "x.partition_id, x.job_id, x.scheduled_at"
_EDITS = """edits AS MATERIALIZED (
    SELECT * FROM jsonb_to_recordset(%s::jsonb)
    AS e (partition_id int2, job_id uuid, was_workflow bool, is_other_kind bool, has_policy bool, task text)
)"""
_LIVE = f"""live AS MATERIALIZED (
    SELECT r.*, e.was_workflow, e.is_other_kind, e.has_policy, e.task {LIVE_RUNS} {LOCK_RUNS}
)"""

# A poll needs the address and the headers of its call. A workflow reads its function and arguments from its history,
# and a container is found by its name, so these need the old task only if the kind changes.
_KEEP_TASKS = f"""
WITH {_EDITS}, {_LIVE}, begun AS (
    SELECT *, greatest(attempt, coalesce(past_attempts, 0) + 1) AS number FROM live r
    WHERE status = 'running' OR poll_url IS NOT NULL OR is_other_kind AND CASE
        WHEN was_workflow THEN EXISTS (SELECT FROM workflow_events x WHERE {SAME_RUN})
                               OR EXISTS (SELECT FROM workflow_inbox x WHERE {SAME_RUN} AND kind = 'repair')
        ELSE reason = 'handed_over' AND task_kind IN ('docker', 'kubernetes') END
)
UPDATE runs x SET begun_task = json_build_object('attempt', r.number, 'task', r.task::json) FROM begun r
WHERE {SAME_RUN} AND (r.begun_task ->> 'attempt')::int4 IS DISTINCT FROM r.number
"""

_SEND_AGAIN = f"WITH {_EDITS}, {_LIVE}, {SEND_AGAIN}"

# Runs that were sent count for the new policy. The others become due again, and are admitted by the new policy or
# limit. Runs of backfills count for no policy.
_ADMIT_AGAIN = f"""
WITH {_EDITS}, free_triggers AS MATERIALIZED (
    SELECT {_KEY}, x.fire_at FROM edits e JOIN triggers x ON {SAME_JOB} AND x.kind = 'run'
    FOR UPDATE OF x SKIP LOCKED
), free_places AS MATERIALIZED (
    SELECT {_KEY} FROM edits e JOIN gate_queue x ON {SAME_JOB} FOR UPDATE OF x SKIP LOCKED
), {_LIVE}, judged AS MATERIALIZED (
    SELECT r.partition_id, r.job_id, r.scheduled_at, r.job_version, coalesce(r.past_attempts, 0) AS past,
           r.has_policy AND (r.limited OR r.origin <> 'backfill') AS counts, t.fire_at,
           has_trigger AND t IS NULL AS is_busy,
           CASE WHEN has_trigger THEN t IS NOT NULL AND r.attempt <= coalesce(r.past_attempts, 0) AND r.reason IS NULL
                WHEN r.reason = 'limit'
                THEN NOT {HAS_BEGUN} AND EXISTS (SELECT FROM free_places x WHERE {SAME_RUN})
                ELSE r.status = 'waiting' END AS is_unsent
    FROM live r LEFT JOIN LATERAL (SELECT x.fire_at FROM free_triggers x WHERE {SAME_RUN} LIMIT 1) t ON true,
         LATERAL (SELECT EXISTS (SELECT FROM triggers x WHERE {SAME_RUN} AND kind = 'run') AS has_trigger) h
), left_queue AS (
    DELETE FROM gate_queue x USING judged r WHERE {SAME_RUN} AND r.is_unsent
), changed_triggers AS (
    UPDATE triggers x SET limited = r.counts, attempt = r.past + 1 FROM judged r
    WHERE {SAME_RUN} AND x.fire_at = r.fire_at AND r.is_unsent
), new_triggers AS (
    INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt, limited)
    SELECT partition_id, clock_timestamp(), job_id, scheduled_at, 'run', job_version, past + 1, counts FROM judged
    WHERE is_unsent AND fire_at IS NULL ON CONFLICT DO NOTHING
)
UPDATE runs x SET limited = r.counts OR (x.limited AND r.is_busy),
       status = CASE WHEN r.is_unsent THEN 'scheduled' ELSE x.status END,
       reason = CASE WHEN NOT r.is_unsent THEN x.reason END,
       attempt = CASE WHEN NOT r.is_unsent THEN x.attempt WHEN r.counts THEN 0 ELSE r.past END,
       account = CASE WHEN NOT (r.is_unsent AND (x.status = 'waiting' OR x.reason = 'limit')) THEN x.account
                      ELSE coalesce(x.account, '[]') || jsonb_build_object(
                          'wait', CASE WHEN x.reason = 'limit' THEN 'limit' ELSE 'overlap' END,
                          'until', clock_timestamp()) END
FROM judged r WHERE {SAME_RUN}
"""

# With a rate, permits enforce the job's `max`, so its active runs take the first ones.
_REQUEST_PERMITS = f"""
WITH {_EDITS}, {_LIVE}
INSERT INTO gate_queue (partition_id, job_id, scheduled_at, gate)
SELECT partition_id, job_id, r.scheduled_at, j.namespace || '/' || j.gate
FROM live r JOIN jobs j USING (partition_id, job_id) WHERE {IS_ACTIVE} ON CONFLICT DO NOTHING
"""


@dataclass(frozen=True, slots=True)
class Edit:
    """Documents of a job before and after an edit."""

    job_id: UUID
    old: JobDocument
    new: JobDocument

    @property
    def is_other_kind(self) -> bool:
        """Whether the task has another kind."""
        return self.old.task.kind != self.new.task.kind

    @property
    def replaces_begun_task(self) -> bool:
        """Whether an attempt that has begun could not continue with the new task."""
        http = self.old.task.http
        polls = http is not None and http.completion == "poll"
        return self.is_other_kind or (polls and self.old.task != self.new.task)

    @property
    def changes_queue(self) -> bool:
        """Whether runs are sent to other workers."""
        return (self.old.pool, self.old.tier) != (self.new.pool, self.new.tier) or self.is_other_kind

    @property
    def changes_admission(self) -> bool:
        """Whether runs wait for another limit, or have gained or lost an overlap policy."""
        old, new = ((has_overlap_policy(job), job.limit_key) for job in (self.old, self.new))
        return old != new

    @property
    def adds_rate_to_queue(self) -> bool:
        """Whether permits begin to enforce the job's own `max`."""
        old, new = self.old.concurrency, self.new.concurrency
        return new.needs_permit and not old.needs_permit and new.key is None and new.overlap == "queue"

    def row(self) -> dict[str, Any]:
        """Return the row of `edits` in the statements."""
        document = self.old.document()
        task = task_with_body(stored_parts(document)[0]["task"], changed_body(document["task"]))
        return {
            "partition_id": partition_of(self.job_id),
            "job_id": self.job_id,
            "was_workflow": self.old.task.kind == WORKFLOW,
            "is_other_kind": self.is_other_kind,
            "has_policy": has_overlap_policy(self.new),
            "task": json.dumps(task),
        }


def follow(conn: psycopg.Connection[Any], edits: Sequence[Edit]) -> None:
    """Adapt the live runs of these jobs, whose rows have been written. Most edits need no statement."""
    if paused := [edit.job_id for edit in edits if edit.new.paused and not edit.old.paused]:
        stopping.hold(conn, paused)
    changed_runs = 0
    for statement, affected in (
        (_KEEP_TASKS, [edit for edit in edits if edit.replaces_begun_task]),
        # A worker that is claiming a run has read the old task, so that run is sent again too.
        (_SEND_AGAIN, [edit for edit in edits if edit.changes_queue or edit.replaces_begun_task]),
        (_ADMIT_AGAIN, [edit for edit in edits if edit.changes_admission]),
        (_REQUEST_PERMITS, [edit for edit in edits if edit.adds_rate_to_queue]),
    ):
        if affected:
            rows = json_text([edit.row() for edit in affected])
            changed_runs += conn.execute(statement.encode(), [rows]).rowcount
    if raised := [edit.job_id for edit in edits if edit.new.concurrency.max > edit.old.concurrency.max]:
        changed_runs += conn.execute(
            RELEASE_OF_JOBS, (array([*map(partition_of, raised)]), array(raised))
        ).rowcount
    if changed_runs:
        conn.execute(NOTIFY)
    if resumed := [edit.job_id for edit in edits if edit.old.paused and not edit.new.paused]:
        stopping.resume(conn, resumed)
