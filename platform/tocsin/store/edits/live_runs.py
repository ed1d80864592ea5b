"""Live runs of edited jobs: work that has not begun follows the edit, and work that has begun keeps its task.

Nodes and workers read the current definition, so only what a run has copied from its job changes here. The caller
has locked the jobs. Triggers and rows of `gate_queue` precede jobs in the order of locks, so locked ones are skipped:
a node is sending these runs, as it could have done just before the edit.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import Any
from uuid import UUID

import psycopg

from tocsin.ids import partition_of
from tocsin.model.defaults import stored_parts
from tocsin.model.job import JobDocument
from tocsin.model.tasks.task_kinds import WORKFLOW, admission_target
from tocsin.store.concurrency.sql import IS_ACTIVE
from tocsin.store.edits import stopping
from tocsin.store.jobs.next_trigger import has_overlap_policy
from tocsin.store.run_sql.overlap_queue import RELEASE_OF_JOBS
from tocsin.store.schema.live_runs import days_of_jobs
from tocsin.store.shards.arrays import array, json_text
from tocsin.store.shards.wakeups import NOTIFY
from tocsin.store.transitions.edits import (
    ADMIT_AGAIN,
    EDITS,
    KEEP_TASKS,
    LOCKED_RUNS,
    RANK_AGAIN,
    RECALL,
    UNQUEUE,
)
from tocsin.workflows.values.exact_json import changed_body, task_with_body

# With a rate, permits enforce the job's `max`, so its active runs take the first ones.
_REQUEST_PERMITS = f"""
WITH {EDITS}, {LOCKED_RUNS}
INSERT INTO gate_queue (partition_id, job_id, scheduled_at, gate, rank)
SELECT partition_id, job_id, r.scheduled_at, j.namespace || '/' || j.gate, -1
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
        """Whether runs are sent to other workers, or wait there for another target."""
        old, new = (
            (job.pool, job.tier, admission_target(job.document()["task"], job.name))
            for job in (self.old, self.new)
        )
        return old != new or self.is_other_kind

    @property
    def changes_admission(self) -> bool:
        """Whether runs wait for another limit, or have gained or lost an overlap policy."""
        old, new = ((has_overlap_policy(job), job.limit_key) for job in (self.old, self.new))
        return old != new

    @property
    def changes_limit(self) -> bool:
        """Whether the permits of its runs belong to a limit that the job no longer has."""
        return self.old.limit_key != self.new.limit_key

    @property
    def may_hold_runs_back(self) -> bool:
        """Whether a run that was admitted by the old `concurrency` might have to wait under the new one."""
        old = self.old.concurrency
        new = self.new.concurrency
        if new.overlap == "allow" and new.per_minute is None:
            return False
        has_lower_max = new.overlap != "allow" and (old.overlap == "allow" or new.max < old.max)
        has_lower_rate = (new.per_minute or inf) < (old.per_minute or inf)
        return has_lower_max or has_lower_rate or self.changes_admission

    @property
    def may_release_runs(self) -> bool:
        """Whether runs that wait under the overlap policy may have room now."""
        has_higher_max = self.new.concurrency.max > self.old.concurrency.max
        return (
            has_higher_max or self.may_hold_runs_back or self.changes_limit or self.old.tier != self.new.tier
        )

    @property
    def adds_rate_to_queue(self) -> bool:
        """Whether permits begin to enforce the job's own `max`."""
        old = self.old.concurrency
        new = self.new.concurrency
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
        (KEEP_TASKS, [edit for edit in edits if edit.replaces_begun_task]),
        (ADMIT_AGAIN, [edit for edit in edits if edit.changes_admission]),
        # Afterwards, so that a new overlap policy drops no run that was accepted.
        (UNQUEUE, [edit for edit in edits if edit.may_hold_runs_back or edit.changes_limit]),
        # A worker that is claiming a run has read the old task, so that run is sent again too.
        (RECALL, [edit for edit in edits if edit.changes_queue or edit.replaces_begun_task]),
        (RANK_AGAIN, [edit for edit in edits if edit.changes_queue]),
        (_REQUEST_PERMITS, [edit for edit in edits if edit.adds_rate_to_queue]),
    ):
        if affected:
            rows = json_text([edit.row() for edit in affected])
            days = days_of_jobs(conn, [edit.job_id for edit in affected])
            changed_runs += conn.execute(days.bind(statement), [rows]).rowcount
    if in_turn := [edit.job_id for edit in edits if edit.may_release_runs]:
        changed_runs += conn.execute(
            RELEASE_OF_JOBS, (array([*map(partition_of, in_turn)]), array(in_turn))
        ).rowcount
    if changed_runs:
        conn.execute(NOTIFY)
    if resumed := [edit.job_id for edit in edits if edit.old.paused and not edit.new.paused]:
        stopping.resume(conn, resumed)
