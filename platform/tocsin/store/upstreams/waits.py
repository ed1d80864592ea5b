"""Runs that wait for upstream jobs.

Firing stores the run of a job with `after` without a trigger, next to a row in `upstream_waits`. A node looks at
these rows. When the upstream jobs have ended as required, one transaction deletes the row and inserts the run's
trigger, so that it starts exactly once, whatever dies. Upstream jobs may be in other shards: their records are only
read, and a record that suffices once suffices permanently.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from uuid import UUID

from psycopg.rows import class_row
from psycopg.types.json import Jsonb

from tocsin.ids import RunKey, partition_of
from tocsin.model.job import After
from tocsin.model.upstream import Period, UpstreamState
from tocsin.store.runs import accounts
from tocsin.store.runs.sql import NOTIFY
from tocsin.store.triggers.partitions import Connection, fenced

MAX_WAITS = 1000  # examined in one round
MAX_PAUSE = timedelta(seconds=30)  # between two looks at a run that waits for a repair

_COLUMNS = """partition_id AS partition, job_id, scheduled_at, namespace, since, names, any_outcome, give_up_at,
       give_up_at <= (SELECT clock_timestamp()) AS is_over"""
# Index: upstream_waits_pkey, one probe per partition. Teams take turns, and within a team the runs that were examined
# longest ago are first. Runs that were cancelled meanwhile are returned as well.
OPEN = f"""
SELECT {_COLUMNS} FROM upstream_waits
WHERE partition_id = ANY(%s) AND (look_at IS NULL OR least(look_at, give_up_at) <= (SELECT clock_timestamp()))
ORDER BY row_number() OVER (PARTITION BY namespace ORDER BY look_at NULLS FIRST, scheduled_at) LIMIT %s
"""
_OF_RUN = (
    f"SELECT {_COLUMNS} FROM upstream_waits WHERE partition_id = %s AND job_id = %s AND scheduled_at = %s"
)

# Index: upstream_waits_pkey, runs_pkey of the day. An edit of `after` since the row was read leaves it for the next
# round.
_END = """
WITH wait AS (
    DELETE FROM upstream_waits
    WHERE partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at = %(at)s
      AND names = %(names)s AND any_outcome = %(any_outcome)s AND give_up_at = %(give_up_at)s RETURNING look_at
), run AS (
    UPDATE runs r SET upstreams = %(upstreams)s, account = {account}, {changes}
    WHERE partition_id = %(partition)s AND job_id = %(job)s AND scheduled_at = %(at)s
      AND status = 'scheduled' AND reason = 'upstream' AND EXISTS (SELECT FROM wait)
    RETURNING partition_id, job_id, scheduled_at, job_version, limited
)
"""
# The upstream jobs held the run until they ended, or until the look after the last one in vain. The rest is the
# node's delay.
_READY_AT = "least(%(now)s::timestamptz, greatest((SELECT look_at FROM wait), %(ended_at)s::timestamptz, r.created_at))"
_RELEASED = accounts.appended(f"{accounts.wait('upstream', _READY_AT)} || {accounts.wait('node', '%(now)s')}")
_GIVEN_UP = accounts.appended(accounts.wait("upstream", "%(now)s"))
RELEASE = f"""{_END.format(account=_RELEASED, changes="reason = NULL")}
INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, attempt, limited)
SELECT partition_id, %(now)s, job_id, scheduled_at, 'run', job_version, 1, limited FROM run RETURNING 1
"""
GIVE_UP = f"""{_END.format(account=_GIVEN_UP, changes="status = 'skipped', error = %(error)s, finished_at = %(now)s")}
SELECT 1 FROM run
"""

# Index: upstream_waits_pkey. A run that needs a repair pauses for a tenth of its age. Rows that an edit has locked
# are left out.
_POSTPONE = """
WITH free AS (
    SELECT w.partition_id, w.job_id, w.scheduled_at, k.needs_repair
    FROM unnest(%s::int2[], %s::uuid[], %s::timestamptz[], %s::bool[]) AS k (partition_id, job_id, scheduled_at,
    needs_repair) JOIN upstream_waits w USING (partition_id, job_id, scheduled_at) FOR UPDATE OF w SKIP LOCKED
)
UPDATE upstream_waits w SET look_at = now + CASE WHEN f.needs_repair THEN least((now - w.scheduled_at) / 10, %s) ELSE
'0' END FROM free f, clock_timestamp() AS now WHERE w.partition_id = f.partition_id AND w.job_id = f.job_id AND
w.scheduled_at = f.scheduled_at
"""

# Index: upstream_waits_pkey, runs_pkey. In the order of the scheduled times, like `settle`.
_CHANGE = """
WITH waiting AS MATERIALIZED (
    SELECT w.scheduled_at, r.created_at FROM upstream_waits w JOIN runs r USING (partition_id, job_id, scheduled_at)
    WHERE w.partition_id = %(partition)s AND w.job_id = %(job)s ORDER BY w.scheduled_at FOR UPDATE OF w
), changed AS (
    UPDATE upstream_waits w SET names = %(names)s, any_outcome = %(any_outcome)s, give_up_at = k.created_at +
    %(wait)s, look_at = NULL FROM waiting k WHERE w.partition_id = %(partition)s AND w.job_id = %(job)s AND
    w.scheduled_at = k.scheduled_at
)
UPDATE runs r SET upstreams = %(upstreams)s FROM waiting k
WHERE r.partition_id = %(partition)s AND r.job_id = %(job)s AND r.scheduled_at = k.scheduled_at AND r.reason =
'upstream'
"""


@dataclass(frozen=True, slots=True)
class Wait:
    """Run that waits for upstream jobs."""

    partition: int
    job_id: UUID
    scheduled_at: datetime
    namespace: str
    since: datetime
    names: list[str]
    any_outcome: bool
    give_up_at: datetime
    is_over: bool  # the run has waited for the maximum time

    @property
    def period(self) -> Period:
        return Period(self.since, self.scheduled_at)

    def missing(self, states: Sequence[UpstreamState]) -> dict[UpstreamState, str]:
        """Return the upstream jobs that do not suffice, with what is missing."""
        return {state: text for state in states if (text := state.missing(any_outcome=self.any_outcome))}


@dataclass(slots=True, kw_only=True)
class Settled:
    """Result of one transaction."""

    fired_at: datetime | None = None
    fenced: list[int] = field(default_factory=list)
    changed: int = 0


def open_waits(conn: Connection, partitions: Sequence[int]) -> list[Wait]:
    """Return up to MAX_WAITS runs of these partitions whose upstream jobs should be read now."""
    return conn.cursor(row_factory=class_row(Wait)).execute(OPEN, (list(partitions), MAX_WAITS)).fetchall()


def of_run(conn: Connection, key: RunKey) -> Wait | None:
    """Return the wait of a run. Index: upstream_waits_pkey."""
    arguments = (key.partition, key.job_id, key.scheduled_at)
    return conn.cursor(row_factory=class_row(Wait)).execute(_OF_RUN, arguments).fetchone()


def settle(conn: Connection, epoch: int, ended: Sequence[tuple[Wait, Sequence[UpstreamState]]]) -> Settled:
    """End these waits of one job: start the runs for which nothing is missing, and skip the others.

    One transaction, so that the job's overlap policy sees all of the runs together.
    """
    done = Settled()
    with fenced(conn, {ended[0][0].partition: epoch}, done) as args:
        if args is None:
            return done
        for wait, states in sorted(ended, key=lambda pair: pair[0].scheduled_at):
            missing = wait.missing(states).values()
            documents = [state.document(wait.period, any_outcome=wait.any_outcome) for state in states]
            row = {
                "partition": wait.partition, "job": wait.job_id, "at": wait.scheduled_at, "now": args["now"],
                "names": wait.names, "any_outcome": wait.any_outcome, "give_up_at": wait.give_up_at,
                "upstreams": Jsonb(documents) if documents else None,
                "error": f"waited too long: {'; '.join(missing)}",
            }  # fmt: skip
            done.changed += len(conn.execute(GIVE_UP if missing else RELEASE, row).fetchall())
        if done.changed:
            conn.execute(NOTIFY)
    return done


def postpone(conn: Connection, waits: Sequence[tuple[Wait, bool]]) -> None:
    """Put runs that still wait behind the others; True marks those that only a repair can release."""
    if waits:
        rows = [
            (wait.partition, wait.job_id, wait.scheduled_at, needs_repair) for wait, needs_repair in waits
        ]
        conn.execute(_POSTPONE, (*map(list, zip(*rows, strict=True)), MAX_PAUSE))


def change(conn: Connection, job_id: UUID, after: After | None) -> None:
    """Apply an edit of `after` to the job's waiting runs. Without upstream jobs they start."""
    names = list(after.jobs) if after else []
    row = {
        "partition": partition_of(job_id), "job": job_id, "names": names, "upstreams": unread(names),
        "any_outcome": after is not None and after.when == "ended",
        "wait": timedelta(seconds=after.wait_sec if after else 0),
    }  # fmt: skip
    conn.execute(_CHANGE, row)


def unread(names: Sequence[str]) -> Jsonb:
    """Return `runs.upstreams` of a run that still waits."""
    return Jsonb([{"job": name, "runId": None, "status": None} for name in names])
