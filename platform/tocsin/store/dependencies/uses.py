"""Which jobs run after which others: checks before a job is changed or deleted.

Weakness: a job and its upstream jobs are in different partitions, so two simultaneous edits can make a circle. Its
runs end when their `wait` is over.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from types import MappingProxyType

from sqlalchemy import and_, select

from tocsin.errors import ConflictError, InvalidError, Problem
from tocsin.ids import partition_of_name
from tocsin.store.jobs.records import JobRef, matching
from tocsin.store.schema.tables import jobs, upstream_uses
from tocsin.store.shards import ShardMap, spares, transactions

_MAX_EXAMINED_JOBS = 200  # jobs examined in the search for a circle
_MAX_NAMED_JOBS = 5


def check_unused(
    shards: ShardMap,
    namespace: str,
    names: Collection[str],
    changed: Mapping[str, Collection[str]] = MappingProxyType({}),
) -> None:
    """Raise ConflictError when other jobs run after one of these. Index: upstream_uses_name of each shard.

    `changed` has the upstream jobs that other jobs get in the same request.
    """
    same_job = and_(
        upstream_uses.c.partition_id == jobs.c.partition_id, upstream_uses.c.job_id == jobs.c.job_id
    )
    statement = (
        select(jobs.c.name, upstream_uses.c.name)
        .join(upstream_uses, same_job)
        .where(
            upstream_uses.c.namespace == namespace,
            upstream_uses.c.name.in_(names),
            jobs.c.name.not_in(changed),
            jobs.c.deleted_at.is_(None),
        )
        .limit(_MAX_EXAMINED_JOBS)
    )
    uses = {(job, upstream) for job, after in changed.items() for upstream in after if upstream in names}
    for shard in spares.without_empty(shards):
        uses |= {
            (job, upstream)
            for job, upstream in transactions.run(shard, lambda conn: conn.execute(statement).all())
        }
    if uses:
        name = min(upstream for _, upstream in uses)
        users = sorted(job for job, upstream in uses if upstream == name)
        shown = ", ".join(users[:_MAX_NAMED_JOBS])
        raise ConflictError(
            f"{shown} {'runs' if len(users) == 1 else 'run'} after {name}",
            code="job_in_use",
            fix=f"change {shown} first, or delete {name} with force=true (`tocsin job delete {name} --force`); "
            "then their runs are skipped",
        )


def check_circle(shards: ShardMap, namespace: str, name: str, upstream: Sequence[str]) -> None:
    """Raise InvalidError if a job would run after itself. Index: jobs_name, one probe per job."""
    paths = [[name, job] for job in upstream]
    seen = set(upstream)
    while paths and len(seen) < _MAX_EXAMINED_JOBS:
        path = paths.pop(0)
        if path[-1] == name:
            circle = " → ".join(path)
            raise InvalidError(
                [
                    Problem(
                        pointer="#/after",
                        code="after_circle",
                        detail=f"after forms a circle: {circle}",
                        fix=f"remove {path[1]} from after, or change one of the others",
                    )
                ]
            )
        following = _upstream_of(shards, namespace, path[-1])
        paths += [[*path, job] for job in following if job == name or job not in seen]
        seen.update(following)


def _upstream_of(shards: ShardMap, namespace: str, name: str) -> list[str]:
    ref = JobRef(partition=partition_of_name(namespace, name), namespace=namespace, name=name)
    statement = select(jobs.c.extras["after"]["jobs"]).where(matching(ref))
    return transactions.at(shards, ref.partition, lambda conn, _: conn.execute(statement).scalar()) or []
