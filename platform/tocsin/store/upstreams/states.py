"""Read the records of an upstream job, for any number of periods in one transaction of its shard.

A time counts by its run, whoever started it: the schedule, a backfill, or a user who named the time. Times that are
older than the history count by the run that a backfill made for them (`stands_for`), or by the copy in
`last_outcomes`. A deleted job of the same name counts for the periods in which it ran.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from psycopg.types.json import Jsonb

from tocsin import schedules
from tocsin.ids import RunKey, partition_of_name, run_id
from tocsin.model.job import After
from tocsin.model.upstream import MAX_OUTPUT, Period, UpstreamState, last_time
from tocsin.store.runs.accounts import HAS_OWN_TIME, IS_FIRED, STAND_INS
from tocsin.store.shards import ShardMap, transactions
from tocsin.store.shards.connections import named_rows
from tocsin.store.triggers.partitions import Connection
from tocsin.store.triggers.plans import SpecReader

_MICROSECOND = timedelta(microseconds=1)

# Index: jobs_name, jobs_deleted_name, triggers_job, backfills_open. The live job first, then the one deleted last.
# Read before the runs: when the trigger or a backfill has passed a time, the run of that time is already there.
_JOBS = """
SELECT j.*, t.scheduled_at AS pending, ARRAY(
    SELECT ARRAY[b.cursor, b.to_at] FROM backfills b
    WHERE b.partition_id = j.partition_id AND b.job_id = j.job_id AND b.ended_at IS NULL AND b.state = 'running'
) AS backfilling
FROM (
    (SELECT partition_id, job_id, name, spec_id, paused, created_at, updated_at, deleted_at FROM jobs
     WHERE partition_id = %(partition)s AND namespace = %(namespace)s AND name = %(name)s AND deleted_at IS NULL)
    UNION ALL
    (SELECT partition_id, job_id, name, spec_id, paused, created_at, updated_at, deleted_at FROM jobs
     WHERE partition_id = %(partition)s AND namespace = %(namespace)s AND name = %(name)s AND deleted_at > %(since)s
     ORDER BY deleted_at DESC LIMIT 1)
) j LEFT JOIN triggers t ON t.partition_id = j.partition_id AND t.job_id = j.job_id AND t.kind = 'schedule'
ORDER BY j.deleted_at NULLS FIRST
"""

_OF_JOB = "r.partition_id = %(partition)s AND r.job_id = %(job)s"
# Index: runs_pkey of the days between.
_MANUAL_TIMES = f"""
SELECT r.scheduled_at FROM runs r
WHERE {_OF_JOB} AND r.scheduled_at BETWEEN %(low)s AND %(high)s AND r.origin = 'manual' AND {HAS_OWN_TIME}
"""
_COUNTS = f"""{_OF_JOB}
    AND (r.origin IN ('schedule', 'backfill') AND r.stands_for IS NULL OR r.scheduled_at = ANY(%(manual)s))"""
# A run that a newer one has replaced is like a skipped one.
_OUTCOME = "CASE WHEN r.status = 'cancelled' AND r.reason = 'replaced' THEN 'skipped' ELSE r.status END"
_GAP = "FROM gaps g WHERE g.partition_id = %(partition)s AND g.job_id = %(job)s"

# Index: runs_pkey, gaps_pkey, last_outcomes_pkey, run_outputs_pkey. Cost: the runs of each period. `needed` is the
# last time that the schedule names for the period.
_RECORDS = f"""
WITH old AS MATERIALIZED (
    SELECT DISTINCT ON (at) * FROM (
        SELECT r.stands_for AS at, r.scheduled_at AS run_at, {_OUTCOME} AS outcome, false AS is_fired {STAND_INS}
        UNION ALL
        SELECT o.scheduled_at, o.run_at, o.status, o.origin = 'schedule' FROM last_outcomes o
        WHERE o.partition_id = %(partition)s AND o.job_id = %(job)s
          AND NOT EXISTS (SELECT FROM runs r WHERE {_OF_JOB} AND r.scheduled_at = o.run_at AND r.stands_for IS NULL)
    ) known ORDER BY at, run_at DESC
)
SELECT last.at AS last_at, last.run_at, last.is_fired, counts.*, gap.*,
       coalesce(r.status, o.status) AS status, coalesce(r.output, separate.content, o.output) AS output,
       coalesce(separate.size, o.output_size) AS output_size,
       EXISTS (SELECT {_GAP} AND p.needed BETWEEN g.first_at AND g.last_at) AS has_gap
FROM unnest(%(since)s::timestamptz[], %(until)s::timestamptz[], %(needed)s::timestamptz[]) WITH ORDINALITY AS p
(since, until, needed, n) LEFT JOIN LATERAL ( (SELECT r.scheduled_at AS at, r.scheduled_at AS run_at, {IS_FIRED} AS
is_fired FROM runs r WHERE {_COUNTS} AND r.scheduled_at <= p.until ORDER BY r.scheduled_at DESC LIMIT 1) UNION ALL
SELECT at, run_at, is_fired FROM old WHERE at <= p.until ORDER BY at DESC LIMIT 1 ) last ON true CROSS JOIN LATERAL
(SELECT least(p.since + interval '1 microsecond', last.at) AS at OFFSET 0) first CROSS JOIN LATERAL ( SELECT
bool_or(outcome IN ('scheduled', 'waiting', 'queued', 'running')) AS has_live, max(at) FILTER (WHERE is_fired) AS
fired_at, max(at) FILTER (WHERE outcome IN ('failed', 'cancelled')) AS failed_at, max(at) FILTER (WHERE outcome =
'succeeded') AS succeeded_at, max(at) FILTER (WHERE outcome = 'skipped') AS skipped_at FROM ( SELECT r.scheduled_at AS
at, {_OUTCOME} AS outcome, {IS_FIRED} AS is_fired FROM runs r WHERE {_COUNTS} AND r.scheduled_at BETWEEN first.at AND
p.until UNION ALL SELECT at, outcome, is_fired FROM old WHERE at BETWEEN first.at AND p.until ) times ) counts LEFT
JOIN LATERAL ( SELECT g.first_at AS gap_first, g.last_at AS gap_last, g.spec_id AS gap_spec_id {_GAP} AND g.first_at
<= p.until AND g.reason IS DISTINCT FROM 'excluded' ORDER BY g.first_at DESC LIMIT 1 ) gap ON true LEFT JOIN LATERAL
(SELECT r.status, r.output, r.attempt FROM runs r WHERE {_OF_JOB} AND r.scheduled_at = last.run_at OFFSET 0) r ON true
LEFT JOIN LATERAL ( SELECT x.size, CASE WHEN x.size <= {MAX_OUTPUT} THEN x.content END AS content FROM run_outputs x
WHERE x.partition_id = %(partition)s AND x.job_id = %(job)s AND x.scheduled_at = last.run_at AND x.attempt = r.attempt
OFFSET 0 ) separate ON true LEFT JOIN last_outcomes o ON o.partition_id = %(partition)s AND o.job_id = %(job)s AND
o.run_at = last.run_at AND r.status IS NULL ORDER BY p.n
"""

# Index: last_outcomes_pkey.
_KEEP = """
INSERT INTO last_outcomes AS o (partition_id, job_id, scheduled_at, run_at, status, origin, output, output_size)
VALUES (%s, %s, %s, %s, %s, %s, %s, %s)
ON CONFLICT (partition_id, job_id) DO UPDATE
SET scheduled_at = excluded.scheduled_at, run_at = excluded.run_at, status = excluded.status, origin =
excluded.origin, output = excluded.output, output_size = excluded.output_size WHERE (o.run_at, o.status) <>
(excluded.run_at, excluded.status) OR excluded.output <> coalesce(o.output, '')
"""
# Index: upstream_uses_name.
_NAMES = "SELECT DISTINCT namespace, name FROM upstream_uses"
# Index: runs_pkey of the days, jobs_pkey.
_WITHOUT_OUTPUT = """
SELECT r.partition_id, r.job_id, r.scheduled_at, r.upstreams, j.namespace
FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[]) AS k (partition_id, job_id, scheduled_at)
JOIN runs r USING (partition_id, job_id, scheduled_at) JOIN jobs j USING (partition_id, job_id)
WHERE r.upstreams @? '$[*].period'
"""
PUT_UPSTREAMS = "UPDATE runs SET upstreams = %s WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s"


def read(
    shards: ShardMap, namespace: str, name: str, periods: Collection[Period]
) -> dict[Period, UpstreamState]:
    """Return the state of an upstream job in each period. Raises ShardUnavailableError."""
    partition = partition_of_name(namespace, name)
    return transactions.at(
        shards, partition, lambda conn, _: _states(transactions.driver(conn), namespace, name, list(periods))
    )


def documents(
    shards: ShardMap, namespace: str, after: After, periods: Sequence[Period]
) -> list[list[dict[str, Any]]]:
    """Return `runs.upstreams` for backfilled times, which do not wait: they get the records as they are now."""
    states = [read(shards, namespace, name, periods) for name in after.jobs]
    any_outcome = after.when == "ended"
    return [
        [of_job[period].document(period, any_outcome=any_outcome) for of_job in states] for period in periods
    ]


def refresh(conn: Connection, shards: ShardMap, keys: Sequence[RunKey]) -> None:
    """Read again the upstream jobs whose outputs these runs lacked, before the runs are repeated."""
    arguments = (
        [key.partition for key in keys],
        [key.job_id for key in keys],
        [key.scheduled_at for key in keys],
    )
    rows = named_rows(conn, _WITHOUT_OUTPUT, arguments)
    lacking: dict[tuple[str, str], list[dict[str, Any]]] = defaultdict(list)
    for row in rows:
        for document in row.upstreams:
            if "period" in document:
                lacking[row.namespace, document["job"]].append(document)
    for (namespace, name), stale in lacking.items():
        periods = [Period(*map(datetime.fromisoformat, document["period"])) for document in stale]
        states = read(shards, namespace, name, set(periods))
        for document, period in zip(stale, periods, strict=True):
            present = states[period].document(period, any_outcome=document["anyOutcome"])
            document.clear()
            document.update(present)
    for row in rows:
        conn.execute(PUT_UPSTREAMS, (Jsonb(row.upstreams), row.partition_id, row.job_id, row.scheduled_at))


def names_in(conn: Connection) -> set[tuple[str, str]]:
    """Return the teams and names of the jobs that the jobs of this shard run after."""
    return {(namespace, name) for namespace, name in conn.execute(_NAMES)}


def keep_outcomes(conn: Connection, names: Iterable[tuple[str, str]], before: datetime) -> None:
    """Copy the last run before this time of each of these jobs that is in this shard, so that retention spares it."""
    period = Period(before, before)
    for namespace, name in names:
        for job in _jobs(conn, namespace, name, before)[:1]:
            ((row, _),) = _records(conn, SpecReader(conn), job, [period])
            if row.status is not None and not row.has_live:
                origin = "schedule" if row.is_fired else "backfill"
                status = "skipped" if row.skipped_at == row.last_at else row.status
                copy = (row.last_at, row.run_at, status, origin, row.output, row.output_size)
                conn.execute(_KEEP, (job.partition_id, job.job_id, *copy))


def _jobs(conn: Connection, namespace: str, name: str, since: datetime) -> list[Any]:
    arguments = {
        "partition": partition_of_name(namespace, name),
        "namespace": namespace,
        "name": name,
        "since": since,
    }
    return named_rows(conn, _JOBS, arguments)


def _states(
    conn: Connection, namespace: str, name: str, periods: Sequence[Period]
) -> dict[Period, UpstreamState]:
    states = dict.fromkeys(periods, UpstreamState(name=name, absence="does not exist"))
    specs, unanswered = SpecReader(conn), list(periods)
    for job in _jobs(conn, namespace, name, min(period.since for period in periods)):
        if not unanswered:
            break
        answered = set()
        for period, (row, needed) in zip(unanswered, _records(conn, specs, job, unanswered), strict=True):
            has_run = row.last_at is not None and (row.last_at > period.since or period.since == period.until)
            if job.deleted_at is None or has_run:
                states[period] = _state(specs, job, period, row, needed)
            # Only a job that has had no time in the period leaves the answer to the one that it replaced.
            if has_run or states[period].in_progress or (needed is not None and needed > job.created_at):
                answered.add(period)
        unanswered = [period for period in unanswered if period not in answered]
    return states


def _records(
    conn: Connection, specs: SpecReader, job: Any, periods: Sequence[Period]
) -> list[tuple[Any, datetime | None]]:
    """Return the records of each period, and the last time that the job's schedule names for it."""
    schedule = specs.schedule(job.spec_id)
    needed = [last_time(schedule, period) if schedule else None for period in periods]
    since = [period.since for period in periods]
    until = [max(period.until, at or period.until) for period, at in zip(periods, needed, strict=True)]
    low = min(*since, *filter(None, needed), until[0])
    arguments = {"partition": job.partition_id, "job": job.job_id, "low": low, "high": max(until)}
    manual = [
        at for (at,) in conn.execute(_MANUAL_TIMES, arguments)
        if schedule and schedules.next_after(schedule, at - _MICROSECOND) == at
    ]  # fmt: skip
    rows = named_rows(
        conn, _RECORDS, arguments | {"since": since, "until": until, "needed": needed, "manual": manual}
    )
    return list(zip(rows, needed, strict=True))


def _state(specs: SpecReader, job: Any, period: Period, row: Any, needed: datetime | None) -> UpstreamState:
    until = max(period.until, needed or period.until)
    first = min(period.since + _MICROSECOND, needed or period.until)
    missed_at = row.gap_last
    if missed_at is not None and missed_at > until:
        schedule = specs.schedule(row.gap_spec_id) or specs.schedule(job.spec_id)
        missed_at = (
            schedule and schedules.latest_at_or_before(schedule, until, row.gap_first)
        ) or row.gap_first
    state = UpstreamState(
        name=job.name,
        absence="was deleted" if job.deleted_at else "is paused" if job.paused else None,
        in_progress=bool(row.has_live)
        or (job.pending is not None and job.pending <= until)
        or any(cursor < min(end, needed or until) and end >= first for cursor, end in job.backfilling),
        failed_at=row.failed_at,
        succeeded_at=row.succeeded_at,
        missed_at=max(filter(None, (row.skipped_at, missed_at)), default=None),
        run_id=run_id(job.job_id, row.run_at) if row.run_at else None,
        status=row.status,
        output=None if row.output is None else row.output.decode(errors="replace").replace("\x00", ""),
        is_output_too_long=(row.output_size or 0) > MAX_OUTPUT,
    )
    if needed is None or row.has_gap or (row.last_at is not None and row.last_at >= needed):
        return state
    # The times before an edit were those of the former schedule, whose runs count.
    if needed <= job.updated_at and row.fired_at and (row.fired_at > period.since or needed <= period.since):
        return state
    is_stale = row.last_at is None or row.last_at <= period.since
    unrecorded = replace(state, unrecorded_at=needed)
    return (
        replace(unrecorded, failed_at=None, run_id=None, status=None, output=None) if is_stale else unrecorded
    )
