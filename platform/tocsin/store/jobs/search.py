"""Search, count and sort the jobs of a team.

No index orders jobs by name, and none finds descriptions. Each database therefore returns a few columns of at most
MAX_MATCHES matching jobs, which are counted and sorted in memory; only the jobs of the page are read whole. If more
jobs match, the result reports that its counts are lower bounds. In a team with more than MAX_SCANNED_JOBS jobs in a
database, words are searched in names only, by index, and owners and labels must match in case. A search that no
index serves, by labels or very short words only, reads the newest MAX_UNINDEXED_JOBS jobs.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Literal
from uuid import UUID

from sqlalchemy import Connection, Text, cast, exists, func, null, or_, select, text

from tocsin.ids import partition_of
from tocsin.model.status import TriggerKind
from tocsin.model.tasks.task_kinds import JOB_KINDS
from tocsin.store.jobs.listing import (
    IS_IMPLICIT,
    JobFilter,
    conditions,
    escaped,
    has_trigram,
    matches,
    search_conditions,
)
from tocsin.store.jobs.past_runs import newest_runs
from tocsin.store.jobs.records import Job, job_of, select_jobs
from tocsin.store.schema.tables import dead_runs, jobs, triggers
from tocsin.store.shards import ShardMap, transactions
from tocsin.store.shards.arrays import array
from tocsin.store.shards.merged_lists import MissingShard, newest_first

MAX_MATCHES = 2_000  # jobs counted and sorted per database
MAX_SCANNED_JOBS = 10_000
MAX_UNINDEXED_JOBS = 100_000
MAX_FAILURES = 1_000  # latest failures that are examined if too many jobs match to examine each
State = Literal["all", "active", "paused", "failing"]
Order = Literal["name", "owner", "next", "newest"]
_NEVER = datetime.max.replace(tzinfo=UTC)

# Index: dead_runs_pkey, one probe per job.
_LAST_FAILURES = text("""
SELECT k.job_id, d.scheduled_at
FROM unnest(CAST(:partitions AS int2[]), CAST(:jobs AS uuid[])) AS k (partition_id, job_id)
CROSS JOIN LATERAL (
    SELECT scheduled_at FROM dead_runs d
    WHERE d.partition_id = k.partition_id AND d.job_id = k.job_id ORDER BY scheduled_at DESC LIMIT 1
) d
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class Search:
    """Terms of a search; all must match. A label without a value matches any value."""

    words: tuple[str, ...] = ()
    owners: tuple[str, ...] = ()  # one of them
    kinds: tuple[str, ...] = ()  # one of them
    labels: tuple[tuple[str, str | None], ...] = ()


@dataclass(slots=True, kw_only=True)
class Matches:
    """Matching jobs of one state in the requested order, as rows of `_COLUMNS`."""

    rows: list[Any] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)  # by state; only those that were counted
    truncated: set[str] = field(default_factory=set)  # states with more jobs than were counted
    names_only: bool = False
    newest_only: bool = False
    missing: list[MissingShard] = field(default_factory=list)


_COLUMNS = (jobs.c.job_id, jobs.c.name, jobs.c.owner, jobs.c.paused)
_NEXT_TIME = (
    select(func.min(triggers.c.scheduled_at))
    .where(triggers.c.partition_id == jobs.c.partition_id, triggers.c.job_id == jobs.c.job_id)
    .where(triggers.c.kind == str(TriggerKind.SCHEDULE))
    .scalar_subquery()
)
_SORT_KEYS: Mapping[Order, Callable[[Any], Any]] = {
    "name": lambda row: (row.name.lower(), row.name),
    "owner": lambda row: (row.owner.lower(), row.name),
    "next": lambda row: (row.next_time or _NEVER, row.name),
    "newest": lambda row: -row.job_id.int,
}


def find(shards: ShardMap, namespace: str, search: Search, state: State, order: Order) -> Matches:
    """Return the matching jobs of the reachable databases."""

    def read(conn: Connection, partitions: list[int] | None) -> list[Matches]:
        criteria, names_only, newest_only = _criteria(conn, namespace, search)
        if partitions is not None:
            criteria.append(jobs.c.partition_id.in_(partitions))
        next_time = (_NEXT_TIME if order == "next" else null()).label("next_time")
        statement = select(*_COLUMNS, next_time).where(*criteria, ~IS_IMPLICIT).limit(MAX_MATCHES + 1)
        page = _of_state(conn, statement, state)
        page.names_only = names_only
        page.newest_only = newest_only
        return [page]

    pages, missing = newest_first(shards, read, lambda _: 0, len(shards.shards))
    counted = [
        name for name in ("all", "active", "paused", "failing") if all(name in p.counts for p in pages)
    ]
    return Matches(
        rows=sorted((row for page in pages for row in page.rows), key=_SORT_KEYS[order]),
        counts={name: sum(page.counts[name] for page in pages) for name in counted},
        truncated={name for page in pages for name in page.truncated},
        names_only=any(page.names_only for page in pages),
        newest_only=any(page.newest_only for page in pages),
        missing=missing,
    )


def _of_state(conn: Connection, statement: Any, state: State) -> Matches:
    """Return the matches of one database."""
    rows = conn.execute(statement).all()
    if len(rows) <= MAX_MATCHES:
        by_state = {
            "all": list(rows),
            "active": [row for row in rows if not row.paused],
            "paused": [row for row in rows if row.paused],
            "failing": _failing(conn, rows),
        }
        return Matches(rows=by_state[state], counts={name: len(jobs) for name, jobs in by_state.items()})
    has_more = True
    if state == "failing":  # Index: dead_runs_newest, jobs_team
        newest = select(dead_runs.c.job_id).order_by(dead_runs.c.failed_at.desc()).limit(MAX_FAILURES)
        failed = conn.scalars(newest).all()
        rows = _failing(conn, conn.execute(statement.where(_is_one_of(failed))).all())
        has_more = len(failed) == MAX_FAILURES
    elif state != "all":  # Index: jobs_filters
        rows = conn.execute(statement.where(jobs.c.paused == (state == "paused"))).all()
        has_more = len(rows) > MAX_MATCHES
    rows = list(rows[:MAX_MATCHES])
    truncated: set[str] = {"all", state} if has_more else {"all"}
    return Matches(rows=rows, counts={"all": MAX_MATCHES, state: len(rows)}, truncated=truncated)


def _failing(conn: Connection, rows: Sequence[Any]) -> list[Any]:
    """Return the jobs that have an unresolved failure and no success with a later scheduled time."""
    job_ids = [row.job_id for row in rows]
    keys = {"partitions": array([partition_of(job_id) for job_id in job_ids]), "jobs": array(job_ids)}
    failures = {row.job_id: row.scheduled_at for row in conn.execute(_LAST_FAILURES, keys)}
    failing = failures.keys() - newest_runs(conn, failures, condition="status = 'succeeded'").keys()
    return [row for row in rows if row.job_id in failing]


def _is_one_of(job_ids: Sequence[UUID]) -> Any:
    return text("jobs.job_id = ANY (CAST(:job_ids AS uuid[]))").bindparams(job_ids=array(job_ids))


# Index: jobs_team. Cost: `count` entries.
def _job_before_newest(conn: Connection, namespace: str, count: int) -> UUID | None:
    """Return the ID of the job that was created before the newest `count` jobs; None if the team has no more."""
    of_team = select(jobs.c.job_id).where(*conditions(JobFilter(namespace=namespace)))
    job_id: UUID | None = conn.scalar(of_team.order_by(jobs.c.job_id.desc()).offset(count).limit(1))
    return job_id


def _criteria(conn: Connection, namespace: str, search: Search) -> tuple[list[Any], bool, bool]:
    """Return the conditions of a search, whether they read names only, and whether they omit older jobs."""
    has_texts = search.words or search.owners or search.labels
    if not has_texts or _job_before_newest(conn, namespace, MAX_SCANNED_JOBS) is None:
        return _scanned(namespace, search), False, False
    criteria = _indexed(conn, namespace, search)
    has_index = search.owners or any(has_trigram(f"*{word}*") for word in search.words)
    omitted = None if has_index else _job_before_newest(conn, namespace, MAX_UNINDEXED_JOBS)
    return criteria if omitted is None else [*criteria, jobs.c.job_id > omitted], True, omitted is not None


def _scanned(namespace: str, search: Search) -> list[Any]:
    """Return conditions that ignore case, and find words in names, owners, descriptions and labels."""
    texts = (jobs.c.name, jobs.c.owner, jobs.c.definition["description"].astext, cast(jobs.c.labels, Text))
    criteria = conditions(JobFilter(namespace=namespace, kinds=search.kinds))
    criteria += [or_(*(matches(column, f"*{word}*") for column in texts)) for word in search.words]
    if search.owners:
        criteria.append(or_(*(_equals(jobs.c.owner, owner) for owner in search.owners)))
    for key, value in search.labels:
        label = func.jsonb_each_text(jobs.c.labels).table_valued("key", "value")
        has_value = [] if value is None else [_equals(label.c.value, value)]
        criteria.append(exists().select_from(label).where(_equals(label.c.key, key), *has_value))
    return criteria


def _equals(column: Any, value: str) -> Any:
    return column.ilike(escaped(value), escape="\\")


def _indexed(conn: Connection, namespace: str, search: Search) -> list[Any]:
    """Return conditions that jobs_search or jobs_filters can serve."""
    longest, *shorter_patterns = sorted(
        (f"*{word}*" for word in search.words), key=lambda text: (has_trigram(text), len(text)), reverse=True
    ) or [""]
    criteria = search_conditions(
        conn, JobFilter(namespace=namespace, name=longest or None, kinds=search.kinds)
    )
    criteria += [matches(jobs.c.name + "", pattern) for pattern in shorter_patterns]
    if search.owners:
        # Naming all values of the first columns of jobs_filters lets the index reach the owner.
        criteria += [
            jobs.c.paused.in_([False, True]),
            jobs.c.task_kind.in_(JOB_KINDS),
            jobs.c.owner.in_(search.owners),
        ]
    for key, value in search.labels:
        criteria.append(jobs.c.labels.has_key(key) if value is None else jobs.c.labels.contains({key: value}))
    return criteria


def whole_jobs(shards: ShardMap, namespace: str, job_ids: Sequence[UUID]) -> list[Job]:
    """Return the jobs in the order of their IDs, without deleted ones. Index: jobs_team, triggers_job."""
    by_id: dict[UUID, Job] = {}
    for shard in {shards.shard_of(partition_of(job_id)) for job_id in job_ids}:
        of_shard = [job_id for job_id in job_ids if shards.shard_of(partition_of(job_id)) == shard]
        statement = select_jobs().where(*conditions(JobFilter(namespace=namespace)), _is_one_of(of_shard))

        def read(conn: Connection, statement: Any = statement) -> dict[UUID, Job]:
            return {row.job_id: job_of(row) for row in conn.execute(statement)}

        by_id |= transactions.run(shard, read)
    return [by_id[job_id] for job_id in job_ids if job_id in by_id]
