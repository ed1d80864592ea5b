"""Work that needs the workers of a release. A release that is not current can be stopped when there is none."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Any, Literal, NamedTuple

from psycopg import Connection

from tocsin.model.merge import overlay
from tocsin.model.release import Releases, StoredArguments, Work
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.store.cluster.releases import Worker
from tocsin.store.run_sql.large_values import WHOLE_TASK
from tocsin.store.runs import backlog
from tocsin.store.shards.day_ranges import scan
from tocsin.store.workflows.pins import EVENTS, FUNCTION, POOL, STATE, WORKFLOW_ID, WORKFLOWS
from tocsin.workflows.values.exact_json import task_from_text

_LIVE = f"{WORKFLOWS} AND {STATE} IN ('live', 'troubled') AND ON_DAYS(r.scheduled_at)"
_HAS_RELEASE = f"(r.release IS NOT NULL OR EXISTS (SELECT FROM {EVENTS} OFFSET 0))"
# Index: runs_workflows. Cost: all live workflows. OFFSET 0 prevents a walk through all runs in the order of time.
_OLDEST = f"""
SELECT min(scheduled_at) FROM (SELECT scheduled_at FROM live_runs r WHERE {STATE} IN ('live', 'troubled') OFFSET 0) r
"""
# Index: runs_workflows, old_live_runs_times, jobs_pkey, workflow_events_pkey. Cost: the live workflows of these days.
_ASSIGNED = f"""
SELECT r.release, {FUNCTION}, {POOL}, j.namespace, count(*), min({WORKFLOW_ID})
FROM {_LIVE} AND {_HAS_RELEASE} GROUP BY 1, 2, 3, 4
"""
_PATCHES = """CASE WHEN r.own IS NULL AND r.origin <> 'schedule' THEN (
    SELECT task_patches::text FROM runs x WHERE x.partition_id = r.partition_id AND x.job_id = r.job_id
      AND x.scheduled_at = r.scheduled_at AND ON_DAYS(x.scheduled_at)) END"""
# Index: those of _ASSIGNED, runs_pkey. Cost: the same.
_STARTS = f"""
SELECT {FUNCTION}, {POOL}, j.namespace, {WHOLE_TASK}, {_PATCHES}, count(*), min({WORKFLOW_ID})
FROM {_LIVE} AND {FUNCTION} = ANY(%s) AND NOT {_HAS_RELEASE} GROUP BY 1, 2, 3, 4, 5
"""
# Index: workflow_jobs_declared, jobs_pkey. Cost: the jobs whose task is a workflow.
_JOBS = """
SELECT j.definition #>> '{task,workflow,name}', j.pool, j.namespace, j.definition -> 'task', NULL,
       count(*), min(j.name)
FROM workflow_jobs w CROSS JOIN LATERAL (
    SELECT * FROM jobs j WHERE j.partition_id = w.partition_id AND j.job_id = w.job_id LIMIT 1) j
WHERE w.sort = 'job' AND j.deleted_at IS NULL AND j.definition #>> '{task,workflow,name}' = ANY(%s)
GROUP BY 1, 2, 3, 4
"""
# Index: runs_leased, jobs_pkey. Cost: the running runs. A move changes the release of an activity in progress.
_MOVED_ACTIVITIES = """
SELECT w.release, j.namespace, r.own #>> '{task,activity,name}', count(*) FROM runs r
JOIN unnest(%s::text[], %s::text[]) AS w (worker_id, release) ON w.worker_id = r.lease_owner
JOIN jobs j USING (partition_id, job_id)
WHERE r.status = 'running' AND r.task_kind = 'activity' AND r.release <> w.release AND ON_DAYS(r.scheduled_at)
GROUP BY 1, 2, 3
"""

NeedKind = Literal["workflows", "starts", "jobs", "activities", "queue"]


class Need(NamedTuple):
    """Work of one kind that needs a release."""

    release: str
    kind: NeedKind
    subject: str  # a function or a queue
    team: str | None = None  # None: of any team
    reason: str = ""  # why the current release does not get the work
    total: int = 1
    example: str = ""  # ID of a workflow, or name of a job

    def __str__(self) -> str:
        names = self.example + (f" and {self.total - 1:,} more" if self.total > 1 else "")
        return {
            "workflows": f"live workflows of {self.subject}: {names}",
            "starts": f"starts of {self.subject} ({self.reason}): {names}",
            "jobs": f"jobs of {self.subject} ({self.reason}): {names}",
            "activities": f"running activities of moved workflows: {self.total:,} of {self.subject}",
            "queue": f"the queue {self.subject}, which no worker of another release serves",
        }[self.kind]


def of_shard(conn: Connection[Any], releases: Releases, workers: Sequence[Worker]) -> list[Need]:
    """Return the needs of a shard. Those of a current release may be incomplete."""
    needs = list(_queues(conn, releases, workers))
    contested = [sorted(releases.contested_functions())]
    ((oldest,),) = conn.execute(_OLDEST.encode()).fetchall()
    if oldest is not None:
        needs += _moved_activities(conn, workers, oldest)
        rows = scan(conn, lambda days: conn.execute(days.bind(_ASSIGNED).encode()), low=oldest)
        for release, function, pool, team, count, example in rows:
            if name := release or releases.guardian(Work(function, pool, team)):
                needs.append(Need(name, "workflows", function, team, total=count, example=example))
    if oldest is not None and contested[0]:
        for row in scan(conn, lambda days: conn.execute(days.bind(_STARTS).encode(), contested), low=oldest):
            needs += _routed("starts", releases, *row)
    for row in conn.execute(_JOBS, contested) if contested[0] else ():
        needs += _routed("jobs", releases, *row)
    return total(needs)


def total(needs: Sequence[Need]) -> list[Need]:
    """Add up the needs that differ only in their numbers and examples."""
    groups: dict[tuple[Any, ...], list[Need]] = defaultdict(list)
    for need in needs:
        groups[need[:5]].append(need)
    return [
        group[0]._replace(
            total=sum(need.total for need in group), example=min(need.example for need in group)
        )
        for group in groups.values()
    ]


def arguments_of(task: dict[str, Any], patches: Sequence[dict[str, Any]] | None) -> StoredArguments:
    """Return `args` and `kwargs` of a workflow that has not begun."""
    document = {"task": task_from_text(task)}
    for patch in patches or ():
        document = overlay(document, {"task": patch})
    fields = document["task"].get(WORKFLOW) or {}
    return {"args": fields.get("args", []), "kwargs": fields.get("kwargs", {})}


def _routed(kind: NeedKind, releases: Releases, *row: Any) -> Iterator[Need]:
    function, pool, team, task, patches, count, example = row
    work = Work(function, pool, team)
    values = arguments_of(task, patches and json.loads(patches))
    for release in releases.needed_by(work, values):
        if (current := releases.related(release)[0]) is release:
            continue
        reason = f"{current.name} lacks it"
        if current.has(work):
            reason = (
                f"in {current.name}, {current.misfit(function, values) or 'encrypted arguments may not fit'}"
            )
        yield Need(release.name, kind, function, team, reason, count, example)


def _moved_activities(conn: Connection[Any], workers: Sequence[Worker], oldest: datetime) -> Iterator[Need]:
    arguments = [worker.worker_id for worker in workers], [worker.release for worker in workers]
    rows = scan(conn, lambda days: conn.execute(days.bind(_MOVED_ACTIVITIES).encode(), arguments), low=oldest)
    for release, team, function, count in rows:
        yield Need(release, "activities", function, team, total=count)


def _queues(conn: Connection[Any], releases: Releases, workers: Sequence[Worker]) -> Iterator[Need]:
    """Yield the queues of jobs that only workers with a release serve, each for the first of these releases."""
    for queue in sorted({group.queues(1)[0] for group in backlog.used(conn)}):
        names = {worker.release for worker in workers if queue in (worker.queues or ())}
        serving = [release for release in releases.ranked if release.name in names]
        if serving and None not in names and not any(map(releases.is_current, serving)):
            yield Need(serving[0].name, "queue", queue)
