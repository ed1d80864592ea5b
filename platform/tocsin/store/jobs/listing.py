"""List jobs across shards, newest first.

Job IDs sort by creation time, so each shard returns its newest ones below the cursor by index, and the results are
merged; IDs are unique, so jobs created in the same millisecond have a fixed order, too. A page costs one statement
per shard.

Weakness: a filter by label or text that matches few jobs reads all jobs of the team.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, SmallInteger, Text, cast, exists, func, select, tuple_
from sqlalchemy.dialects.postgresql import ARRAY

from tocsin.errors import ShardUnavailableError
from tocsin.ids import partition_of_name
from tocsin.model.tasks.task_kinds import JOB_KINDS
from tocsin.store.jobs.records import Job, job_of, select_jobs
from tocsin.store.schema.tables import jobs, workflow_jobs
from tocsin.store.shards import ShardMap
from tocsin.store.shards.merged_lists import MissingShard, newest_first

FEW_NAMES = 2_000
# The planner's sample of all jobs. The newest jobs would not do: they are often started workflows.
_SAMPLE_OF_NAMES = """
SELECT histogram_bounds::text::text[] FROM pg_stats
WHERE schemaname = current_schema AND tablename = 'jobs' AND attname = 'name'
"""
# pg_trgm pads a word with two spaces in front and one behind, unless a wildcard is next to it.
_TRIGRAM = re.compile(r"(?i)[a-z0-9]{3}|(^|[^a-z0-9*])[a-z0-9]|[a-z0-9]{2}([^a-z0-9*]|$)")

# Jobs created implicitly: for workflows started without a job, and for the activities of workflows.
IS_IMPLICIT = (
    exists()
    .where(
        workflow_jobs.c.partition_id == jobs.c.partition_id,
        workflow_jobs.c.job_id == jobs.c.job_id,
        workflow_jobs.c.sort != "job",
    )
    .correlate(jobs)
)


@dataclass(frozen=True, slots=True, kw_only=True)
class JobFilter:
    """Filter for jobs; all conditions must hold. `name` may contain `*` as a wildcard; see `ignores_case`."""

    namespace: str
    name: str | None = None
    owner: str | None = None
    paused: bool | None = None
    kinds: tuple[str, ...] = ()  # kinds of task
    text: str | None = None  # contained in the name or definition, case-insensitive
    labels: dict[str, str] = field(default_factory=dict)
    start: datetime | None = None  # created at this time or later
    before: datetime | None = None


def ignores_case(pattern: str) -> bool:
    """Return whether a pattern searches for a part of the name, like `*invoice*`. Other patterns match exactly."""
    return pattern.startswith("*") and pattern.endswith("*")


def has_trigram(pattern: str) -> bool:
    """Return whether the index jobs_search can narrow the search for a pattern."""
    return _TRIGRAM.search(pattern) is not None


def newest(shards: ShardMap, job_filter: JobFilter, before: UUID | None, limit: int) -> list[Job]:
    """Return at most `limit` jobs created before the job `before`. Raises ShardUnavailableError."""
    page, missing = partial(shards, job_filter, before, limit)
    if missing:
        raise ShardUnavailableError(missing[0].detail)
    return page


def partial(
    shards: ShardMap, job_filter: JobFilter, before: UUID | None, limit: int
) -> tuple[list[Job], list[MissingShard]]:
    """Return jobs of the reachable shards, and the unreachable shards. Index: jobs_team, backwards; triggers_job."""
    statement = select_jobs().where(~IS_IMPLICIT).order_by(jobs.c.job_id.desc()).limit(limit)
    if before is not None:
        statement = statement.where(jobs.c.job_id < before)

    def read(conn: Connection, held: list[int] | None) -> list[Job]:
        held_statement = statement.where(*_page_conditions(conn, job_filter))
        if held is not None:
            held_statement = held_statement.where(jobs.c.partition_id.in_(held))
        return [job_of(row) for row in conn.execute(held_statement)]

    return newest_first(shards, read, lambda job: job.job_id, limit)


def deleted_ids(conn: Connection, job_filter: JobFilter) -> Sequence[UUID]:
    """Return the deleted jobs that match; none unless the filter has an exact name. Index: jobs_deleted_name."""
    if job_filter.name is None or "*" in job_filter.name:
        return ()
    partition = partition_of_name(job_filter.namespace, job_filter.name)
    is_named = (jobs.c.partition_id == partition, jobs.c.name == job_filter.name, ~IS_IMPLICIT)
    return conn.scalars(select(jobs.c.job_id).where(*is_named, *conditions(job_filter, deleted=True))).all()


def conditions(job_filter: JobFilter, *, deleted: bool = False) -> list[Any]:
    """Return the filter's conditions on `jobs`."""
    is_live = jobs.c.deleted_at.is_(None)
    clauses = [~is_live if deleted else is_live, jobs.c.namespace == job_filter.namespace]
    if job_filter.name is not None:
        # Names are ASCII. Ignoring case is several times faster in the collation C, which the index does not have.
        is_scanned = ignores_case(job_filter.name) and not has_trigram(job_filter.name)
        clauses.append(matches(jobs.c.name.collate("C") if is_scanned else jobs.c.name, job_filter.name))
    if job_filter.owner is not None:
        clauses.append(jobs.c.owner == job_filter.owner)
    if job_filter.paused is not None:
        clauses.append(jobs.c.paused == job_filter.paused)
    if job_filter.kinds or job_filter.owner is not None:
        # Naming all values of the first columns of jobs_filters lets the index reach the kind and the owner.
        clauses += [jobs.c.paused.in_((False, True)), jobs.c.task_kind.in_(job_filter.kinds or JOB_KINDS)]
    if job_filter.text:
        clauses.append(
            (jobs.c.name + " " + cast(jobs.c.definition, Text)).ilike(
                f"%{escaped(job_filter.text)}%", escape="\\"
            )
        )
    if job_filter.start is not None:
        clauses.append(jobs.c.created_at >= job_filter.start)
    if job_filter.before is not None:
        clauses.append(jobs.c.created_at < job_filter.before)
    if job_filter.labels:
        clauses.append(jobs.c.labels.contains(job_filter.labels))
    return clauses


def search_conditions(conn: Connection, job_filter: JobFilter) -> list[Any]:
    """Return conditions that match the same jobs as `conditions`, but find a name with `*` faster.

    The index jobs_search reads an entry for every job that has a word of the name. Generated names such as
    `invoice-4711` share words with millions of others, so the index is only given the other words.
    """
    pattern = job_filter.name
    if pattern is None or "*" not in pattern:
        return conditions(job_filter)
    names = conn.exec_driver_sql(_SAMPLE_OF_NAMES).scalar() or []

    def unless_common(word: re.Match[str]) -> str:
        return "*" if sum(word[0].lower() in name.lower() for name in names) > len(names) / 4 else word[0]

    rare_words = re.sub("[A-Za-z]+", unless_common, pattern)
    if rare_words == pattern or not re.search("[A-Za-z0-9]{3}", rare_words):
        return conditions(job_filter)
    unindexed_name = jobs.c.name + ""
    return [*conditions(replace(job_filter, name=rare_words)), matches(unindexed_name, pattern)]


def _page_conditions(conn: Connection, job_filter: JobFilter) -> list[Any]:
    """Return the filter's conditions, with keys instead of a name with `*` that matches only a few jobs.

    Otherwise the planner may read all jobs in the order of the list. Index: jobs_search, or without it jobs_name.
    """
    if job_filter.name is None or "*" not in job_filter.name:
        return conditions(job_filter)
    by_name = search_conditions(conn, JobFilter(namespace=job_filter.namespace, name=job_filter.name))
    rows = conn.execute(select(jobs.c.partition_id, jobs.c.name).where(*by_name).limit(FEW_NAMES + 1)).all()
    if len(rows) > FEW_NAMES:
        return conditions(job_filter)
    keys = _keys([row.partition_id for row in rows], [row.name for row in rows])
    has_key = tuple_(jobs.c.partition_id, jobs.c.name).in_(select(keys.c.partition_id, keys.c.name))
    return [*conditions(replace(job_filter, name=None)), has_key]


def matches(name: Any, pattern: str) -> Any:
    """Return the condition that a text matches a pattern with `*`."""
    like = name.ilike if ignores_case(pattern) else name.like
    return like(escaped(pattern).replace("*", "%"), escape="\\")


def _keys(partitions: Sequence[int], names: Sequence[str]) -> Any:
    """Return partitions and names as a table."""
    unnested = func.unnest(cast(partitions, ARRAY(SmallInteger)), cast(names, ARRAY(Text)))
    return unnested.table_valued("partition_id", "name", name="requested").render_derived()


def escaped(text: str) -> str:
    """Return a text as a LIKE pattern that matches only itself."""
    for character in ("\\", "%", "_"):
        text = text.replace(character, f"\\{character}")
    return text


def by_names(conn: Connection, namespace: str, names: Sequence[str]) -> list[Job]:
    """Return the jobs that exist. Index: jobs_name, triggers_job; one probe per name."""
    keys = _keys([partition_of_name(namespace, name) for name in names], list(names))
    statement = select_jobs().where(
        jobs.c.partition_id == keys.c.partition_id,
        jobs.c.name == keys.c.name,
        jobs.c.namespace == namespace,
        jobs.c.deleted_at.is_(None),
    )
    return [job_of(row) for row in conn.execute(statement)]
