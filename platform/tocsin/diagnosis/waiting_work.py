"""Checks for jobs, runs and workflows that wait. They are left out unless all shards work."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from tocsin.diagnosis.cluster import Cluster
from tocsin.diagnosis.findings import Finding, finding
from tocsin.ids import partition_of_name
from tocsin.store.cluster import teams
from tocsin.store.cluster.workers import describe_slot_holders, read_slot_holders
from tocsin.store.runs import backlog
from tocsin.store.shards.arrays import array
from tocsin.store.workflows import listing, waits

_MAX_NAMED = 5  # in one finding
_MAX_TEAMS = 10
_MAX_UPSTREAM_JOBS = 100_000  # of one shard
# Index: upstream_uses_name, jobs_pkey.
_UPSTREAM_JOBS = f"""
SELECT u.namespace, u.name, min(j.name) FROM upstream_uses u JOIN jobs j USING (partition_id, job_id)
WHERE j.deleted_at IS NULL AND NOT j.paused GROUP BY 1, 2 LIMIT {_MAX_UPSTREAM_JOBS}
"""
# Index: jobs_name.
_EXISTING = """
SELECT namespace, name FROM unnest(%s::int2[], %s::text[], %s::text[]) AS k (partition_id, namespace, name)
JOIN jobs USING (partition_id, namespace, name) WHERE deleted_at IS NULL
"""
_WAIT_SECONDS = 30  # shorter waits for a slot are normal
# Index: runs_queued, overflow_pkey. Cost: the queued runs.
_AWAITED_TARGETS = f"""
SELECT o.queue, o.target, count(*) FROM live_runs r JOIN overflow o USING (job_id, scheduled_at, attempt)
WHERE r.status = 'queued' GROUP BY o.queue, o.target HAVING min(o.added_at) < now() - interval '{_WAIT_SECONDS} s'
"""
_SLOT_HOLDERS = "SELECT slot_holders FROM workers WHERE expires_at > clock_timestamp()"


def _is_complete(cluster: Cluster) -> bool:
    return cluster.first is not None and len(cluster.databases) == len(cluster.settings.shards.shards)


def _listed(names: list[str]) -> str:
    return ", ".join(names[:_MAX_NAMED]) + (" and more" if len(names) > _MAX_NAMED else "")


def stuck_workflows(cluster: Cluster) -> Iterator[Finding]:
    """Check for the workflows that `tocsin workflow list --stuck` shows."""
    if not _is_complete(cluster):
        return
    shards = cluster.settings.shards
    served = waits.served_queues(shards)
    counts = [
        teams.stuck_workflows(conn, shards.partitions_of(shard), served)
        for shard, conn in cluster.databases.items()
    ]
    for team in sorted(set().union(*counts))[:_MAX_TEAMS]:
        conditions = listing.WorkflowFilter(namespace=team, is_stuck=True)
        if stuck := [item.workflow_id for item in listing.page(shards, conditions, None, _MAX_NAMED + 1)]:
            yield finding("workflows_stuck", f"stuck workflows of team {team}: {_listed(stuck)}")


def slow_targets(cluster: Cluster) -> Iterator[Finding]:
    """Check for runs that workers do not admit, and name the targets that occupy the slots."""
    if cluster.first is None or not _is_complete(cluster):
        return
    lines = [line for conn in cluster.databases.values() for line in conn.execute(_AWAITED_TARGETS.encode())]
    workers = backlog.served(cluster.first, {queue for queue, _, _ in lines})
    counts: Counter[str] = Counter()
    for queue, target, count in lines:
        if workers[queue]:  # the other queues are reported as `queues_unserved`
            counts[target] += count
    if waits := [f"{count:,} for {target or 'a free slot'}" for target, count in counts.most_common()]:
        holders = read_slot_holders(column for (column,) in cluster.first.execute(_SLOT_HOLDERS))
        in_use = f"; slots in use: {describe_slot_holders(holders)}" if holders else ""
        yield finding("slots_awaited", f"runs wait: {_listed(waits)}{in_use}")


def upstream_jobs(cluster: Cluster) -> Iterator[Finding]:
    """Check for jobs that run after a job that does not exist."""
    if not _is_complete(cluster):
        return
    connections = cluster.databases.values()
    missing = {(team, name): job for conn in connections for team, name, job in conn.execute(_UPSTREAM_JOBS)}
    for conn in connections:
        partitions = array([partition_of_name(*key) for key in missing])
        for key in conn.execute(
            _EXISTING, (partitions, [key[0] for key in missing], [key[1] for key in missing])
        ):
            del missing[key]
    if uses := [f"{name} (for {job} of {team})" for (team, name), job in sorted(missing.items())]:
        yield finding("upstream_missing", f"upstream jobs do not exist: {_listed(uses)}")
