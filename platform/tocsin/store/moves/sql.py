"""Statements of a move. Each one is about partitions `first` to `last`, both included.

Index: shard_moves_pkey, or the primary key of the table, which leads with partition_id.

A writer that the fence admits holds its row of `shard_moves` FOR SHARE until it commits. Statements that extend or
use the lease therefore lock the rows first and compare the clock in a separate statement: a writer that came after
the lease expired has committed by then, and the comparison sees the expired lease.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy import Table

from tocsin.model.status import FINAL
from tocsin.store.schema import tables as s
from tocsin.store.schema.days import MOVE_LOCK
from tocsin.store.schema.old_rows import RETENTION
from tocsin.store.schema.tables import gate_queue, permits

# One move at a time in a database; held by the session that copies, and by retention while it removes a day.
TRY_LOCK = f"SELECT pg_try_advisory_lock({MOVE_LOCK})"
UNLOCK = "SELECT pg_advisory_unlock_all()"
BYPASS = "SET LOCAL tocsin.mover = 'on'"

# The nodes' transactions lock these rows FOR SHARE: this waits for them, and later ones find a stale epoch.
RAISE_EPOCHS = """
WITH mine AS (
    SELECT partition_id FROM partitions WHERE partition_id BETWEEN %(first)s AND %(last)s
    ORDER BY partition_id FOR UPDATE
)
UPDATE partitions p SET epoch = p.epoch + 1, owner = NULL FROM mine WHERE p.partition_id = mine.partition_id
RETURNING p.partition_id
"""

# An expired lease can be taken by any mover.
TAKE_LEASE = """
INSERT INTO shard_moves AS m (partition_id, leaving_to, mover, lease_until)
SELECT p, %(target)s, %(mover)s, clock_timestamp() + %(lease)s FROM generate_series(%(first)s::int, %(last)s::int) AS p
ORDER BY p
ON CONFLICT (partition_id) DO UPDATE
SET leaving_to = excluded.leaving_to, mover = excluded.mover, lease_until = excluded.lease_until
WHERE m.moved_to IS NULL AND (m.lease_until IS NULL OR m.lease_until <= clock_timestamp())
RETURNING partition_id
"""

LOCK_LEASE = """
SELECT partition_id FROM shard_moves WHERE partition_id BETWEEN %(first)s AND %(last)s AND mover = %(mover)s
ORDER BY partition_id FOR UPDATE
"""

RENEW_LEASE = """
UPDATE shard_moves SET lease_until = clock_timestamp() + %(lease)s
WHERE partition_id BETWEEN %(first)s AND %(last)s AND mover = %(mover)s AND lease_until > clock_timestamp()
RETURNING partition_id
"""

# The decisive statement: before its commit the old shard has the partitions, after it the new one.
SWITCH = """
UPDATE shard_moves
SET moved_to = leaving_to, generation = generation + 1, leaving_to = NULL, mover = NULL, lease_until = NULL
WHERE partition_id BETWEEN %(first)s AND %(last)s AND mover = %(mover)s AND lease_until > clock_timestamp()
RETURNING partition_id
"""

GIVE_UP_LEASE = """
UPDATE shard_moves SET leaving_to = NULL, mover = NULL, lease_until = NULL
WHERE partition_id BETWEEN %(first)s AND %(last)s AND mover = %(mover)s
"""

# In the target, before anything is copied: marks the partitions as located elsewhere.
EXPECT = """
INSERT INTO shard_moves AS m (partition_id, generation, moved_to)
SELECT p, g, %(source)s FROM unnest(%(partitions)s::int2[], %(generations)s::int8[]) AS k (p, g)
ON CONFLICT (partition_id) DO UPDATE
SET generation = excluded.generation, moved_to = excluded.moved_to, leaving_to = NULL, mover = NULL, lease_until = NULL
WHERE m.generation < excluded.generation OR m.moved_to IS NOT NULL
RETURNING partition_id
"""

UNMARKED = """
SELECT partition_id FROM partitions WHERE partition_id BETWEEN %(first)s AND %(last)s
EXCEPT SELECT partition_id FROM shard_moves WHERE moved_to IS NOT NULL
"""

# In the target, when everything is copied. Its clock may differ: times that a takeover compares with the target's
# clock must not be in its future. Leases are extended, so that workers can find out where their runs are.
SETTLE_PARTITIONS = """
UPDATE partitions SET owner = NULL, watermark = CASE
    WHEN watermark >= clock_timestamp() THEN clock_timestamp() - interval '1 second' ELSE watermark END
WHERE partition_id BETWEEN %(first)s AND %(last)s
"""

SPECS = """
SELECT spec_id, spec FROM specs WHERE spec_id IN (
    SELECT spec_id FROM jobs WHERE partition_id BETWEEN %(first)s AND %(last)s
    UNION SELECT spec_id FROM triggers WHERE partition_id BETWEEN %(first)s AND %(last)s
    UNION SELECT spec_id FROM gaps WHERE partition_id BETWEEN %(first)s AND %(last)s
    UNION SELECT spec_id FROM backfills WHERE partition_id BETWEEN %(first)s AND %(last)s
)
"""
PUT_SPEC = "INSERT INTO specs (spec_id, spec) VALUES (%s, %s) ON CONFLICT DO NOTHING"
SAME_SPEC = "SELECT spec = %s FROM specs WHERE spec_id = %s"

LIVE_FENCES = """
SELECT DISTINCT t.tgrelid::regclass::text, t.tgname FROM pg_trigger t
WHERE t.tgparentid = 0 AND NOT t.tgisinternal AND t.tgname LIKE 'fence%%'
"""
# Whether writes to any of the fence's partitions are, or may still be, refused.
REFUSED = """
SELECT EXISTS (SELECT FROM shard_moves WHERE partition_id BETWEEN %(first)s AND %(last)s
               AND (moved_to IS NOT NULL OR mover IS NOT NULL))
"""

# Tables without days, copied under the fence; and the history, whose ended runs are copied before.
WHOLE: tuple[Table, ...] = (
    s.jobs, s.triggers, s.gaps, s.idempotency_keys, s.partitions, s.secrets, s.secret_uses, s.dead_runs,
    s.workflow_inbox, s.workflow_jobs, s.audit_events, gate_queue, permits, s.takeovers, s.checks, s.breaches, s.level_days,
    s.backfills, s.upstream_uses, s.upstream_waits, s.last_outcomes, s.old_failures, s.job_events,
    s.notices, s.notice_jobs, s.notice_cursors, s.delayed_tasks, s.delayed_revocations, s.workflows, s.workflow_links,
)  # fmt: skip
HISTORY: tuple[Table, ...] = (s.runs, s.attempts, s.run_outputs, s.run_logs, s.workflow_events)
FENCED = (*WHOLE, *HISTORY)  # the triggers of `runs` keep `old_live_runs` in each shard

# Tables of WHOLE whose rows do not change, with their time. Their old rows are copied before as well.
APPENDED = {
    "audit_events": "at",
    "idempotency_keys": "created_at",
    "delayed_tasks": "CASE WHEN message IS NULL THEN ended_at ELSE 'infinity' END",
}

_KEY = "partition_id, job_id, scheduled_at"
_FINAL = ", ".join(f"'{status}'" for status in sorted(FINAL))
_IN_RANGE = "partition_id BETWEEN {first} AND {last}"
# `cut` is an SQL literal: a time of the source's clock, well before the copy began.
_IS_PAST = f"status IN ({_FINAL}) AND finished_at < {{cut}}"
# Under the fence: the runs of some days to copy now. A redrive or a backfill may have changed one that was copied as
# past. After a reset, a child has a history and an inbox before it has a run.
RECENT_RUNS = f"""
DROP TABLE IF EXISTS pg_temp.recent;
CREATE TEMPORARY TABLE recent AS
SELECT {_KEY}, created_at < {{cut}} OR past_attempts IS NOT NULL AS may_be_copied
FROM runs WHERE {_IN_RANGE} AND ON_DAYS(scheduled_at) AND ({_IS_PAST}) IS NOT TRUE
UNION
SELECT {_KEY}, false FROM workflow_inbox i WHERE {_IN_RANGE} AND ON_DAYS(scheduled_at) AND NOT EXISTS (
    SELECT FROM runs r WHERE (r.partition_id, r.job_id, r.scheduled_at) = (i.partition_id, i.job_id, i.scheduled_at)
      AND ON_DAYS(r.scheduled_at));
ANALYZE recent
"""
# Only these few go to the target, so that it finds their rows by key and does not read its history.
COPY_CHANGED = f"COPY (SELECT {_KEY} FROM recent WHERE may_be_copied) TO STDOUT"
EXPECT_RECENT = f"CREATE TEMPORARY TABLE recent ON COMMIT DROP AS SELECT {_KEY} FROM dead_runs LIMIT 0"
# In the target: an expired key may have been used again. `now` is of the source. Index: idempotency_keys_age.
FORGET_EXPIRED_KEYS = f"""
DELETE FROM idempotency_keys
WHERE partition_id BETWEEN %(first)s AND %(last)s AND created_at < %(now)s - interval '{RETENTION.total_seconds()} s'
"""


def forget_recent(table: Table) -> str:
    """Return the statement that deletes the target's rows of the runs in `recent`."""
    return f"DELETE FROM {table.name} WHERE ({_KEY}) IN (TABLE recent) AND ON_DAYS(scheduled_at)"


def copy_out(table: Table, first: int, last: int, *, cut: str, past: bool) -> str:
    """Return the COPY for a table's rows of the range: the `past` before the fence, or the rest under it."""
    in_range = _IN_RANGE.format(first=first, last=last)
    if table in HISTORY:
        in_range += " AND ON_DAYS(scheduled_at)"
    rows = f"{table.name} WHERE {in_range}"
    if table.name in APPENDED:
        rows += f" AND {APPENDED[table.name]} {'<' if past else '>='} {cut}"
    elif table is s.runs and past:
        rows += f" AND {_IS_PAST.format(cut=cut)}"
    elif past:
        rows += f" AND ({_KEY}) IN (SELECT {_KEY} FROM runs WHERE {in_range} AND {_IS_PAST.format(cut=cut)})"
    elif table in HISTORY:
        rows += f" AND ({_KEY}) IN (SELECT {_KEY} FROM recent)"
    return f"COPY (SELECT {_columns(table)} FROM {rows}) TO STDOUT"


def copy_in(table: Table) -> str:
    """Return the COPY that reads the output of `copy_out`."""
    return f"COPY {table.name} ({_columns(table)}) FROM STDIN"


def _columns(table: Table) -> str:
    return ", ".join(f'"{column.name}"' for column in table.columns)


def delete_batch(physical: str) -> str:
    """Return the statement that deletes some rows of the range from a table or day partition."""
    return (
        f"DELETE FROM {physical} WHERE ctid = ANY (ARRAY(SELECT ctid FROM {physical}"
        " WHERE partition_id BETWEEN %(first)s AND %(last)s LIMIT %(limit)s))"
    )


def fence_name(first: int, last: int) -> str:
    """Return the name of a range's trigger for writes; the one for deletes has the suffix `_delete`."""
    return f"fence_{first}_{last}"


def create_fence(table: str, first: int, last: int) -> tuple[str, str]:
    """Return the statements that create the triggers of a range.

    Rows of the range are looked up in `shard_moves` before they are written; others only cost a comparison.
    """
    name = fence_name(first, last)
    call = "EXECUTE FUNCTION refuse_moved()"
    return (
        f"CREATE TRIGGER {name} BEFORE INSERT OR UPDATE ON {table} FOR EACH ROW"
        f" WHEN (NEW.partition_id BETWEEN {first} AND {last}) {call}",
        f"CREATE TRIGGER {name}_delete BEFORE DELETE ON {table} FOR EACH ROW"
        f" WHEN (OLD.partition_id BETWEEN {first} AND {last}) {call}",
    )


Parameters = dict[str, Any]
