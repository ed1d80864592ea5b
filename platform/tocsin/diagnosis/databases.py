"""Checks of a single shard. Each function is one check and runs in its own transaction."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from typing import NamedTuple

from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.diagnosis.findings import Finding, counted, finding
from tocsin.ids import format_job_id
from tocsin.model.duration import span
from tocsin.store.cluster import stalls, teams
from tocsin.store.concurrency import permits, queue
from tocsin.store.runs import backlog
from tocsin.store.schema import days, kept_runs
from tocsin.store.shards import Shard, capacity, snapshots
from tocsin.store.shards.connections import Connection
from tocsin.store.triggers import broken

_SAMPLED_DAYS = 4  # at each end of the days that are past the retention
OLDEST_POSTGRES = 14  # first version that can detach a day's partition without blocking readers
_MAX_SKEW = timedelta(seconds=2)
_MAX_CONNECTIONS = 0.9  # share of the allowed connections
_MAX_DEAD_ROWS = 100_000  # per table; smaller numbers are harmless regardless of their share
_OLD_SNAPSHOT = 10_000  # transactions: about seven minutes at 100 runs a second
_OVERDUE = timedelta(seconds=15)
_WAITING = timedelta(seconds=60)
_LOCK_WAIT = timedelta(seconds=2)  # minimum wait of a statement to be reported
_MAX_COUNTED_ROWS = 100_000

# Shared memory of the server; no table is read. `backend_type` is hidden for the sessions of other roles.
_CONNECTED = """
SELECT 'the server', count(*), current_setting('max_connections')::int FROM pg_stat_activity
WHERE datid IS NOT NULL AND usesysid IS NOT NULL
UNION ALL
SELECT 'the database', count(*), d.datconnlimit FROM pg_database d JOIN pg_stat_activity a ON a.datid = d.oid
WHERE d.datname = current_database() AND d.datconnlimit > 0 GROUP BY d.datconnlimit
"""
# The same, and two small tables. Only the first shard knows the workers.
_AVAILABLE = f"""
SELECT ({capacity.FREE}) + count(*), (SELECT greatest(count(DISTINCT owner), 1) FROM partitions),
       (SELECT greatest(count(*), 1) FROM workers WHERE expires_at > now())
FROM pg_stat_activity WHERE datname = current_database() AND starts_with(application_name, 'tocsin')
"""
# System catalogs and shared memory. Checks the roles of all connected processes, since API and workers may have
# another one than nodes. The condition on the owner leaves out tables of other programs.
_UNGRANTED = """
SELECT r.name, string_agg(c.relname, ', ' ORDER BY c.relname), min(c.relnamespace::regnamespace::text) FROM (
    SELECT current_user AS name
    UNION SELECT usename FROM pg_stat_activity WHERE datname = current_database() AND application_name LIKE 'tocsin%'
) r JOIN pg_class c ON c.relkind IN ('r', 'p') AND NOT c.relispartition AND c.relname <> 'alembic_version'
  AND (c.relnamespace, c.relowner) = (SELECT relnamespace, relowner FROM pg_class WHERE oid = 'runs'::regclass)
CROSS JOIN unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) AS needed
WHERE NOT has_table_privilege(r.name, c.oid, needed) OR NOT has_schema_privilege(r.name, c.relnamespace, 'USAGE')
GROUP BY r.name ORDER BY r.name
"""
# System catalogs and shared memory. Only nodes need to own the tables.
_FOREIGN_NODES = """
SELECT DISTINCT a.usename::text, pg_get_userbyid(c.relowner)::text FROM pg_stat_activity a, pg_class c
WHERE a.datname = current_database() AND a.application_name LIKE 'tocsin beat %' AND c.oid = 'runs'::regclass
  AND NOT pg_has_role(a.usesysid, c.relowner, 'USAGE') ORDER BY 1
"""
_BLOATED = """
SELECT relname, n_dead_tup, n_live_tup FROM pg_stat_user_tables
WHERE schemaname = current_schema() AND n_dead_tup > greatest(%s, n_live_tup) ORDER BY n_dead_tup DESC LIMIT 1
"""
_UNREAD = "SELECT slot_name FROM pg_replication_slots WHERE NOT active ORDER BY slot_name LIMIT 1"

# Shared memory of the server.
_HOLDERS = """
SELECT b.pid, clock_timestamp() - min(coalesce(b.xact_start, b.state_change)), count(*) FROM pg_stat_activity a
CROSS JOIN LATERAL unnest(pg_blocking_pids(a.pid)) AS holder JOIN pg_stat_activity b ON b.pid = holder
WHERE a.datname = current_database() AND a.wait_event_type = 'Lock' AND a.query_start < clock_timestamp() - %s
  AND pg_blocking_pids(b.pid) = '{}' GROUP BY b.pid
"""
# The table has some thousand rows.
_OTHER_KEYS = "SELECT key_id, count(*) FROM secrets WHERE key_id <> ALL(%s) GROUP BY key_id ORDER BY key_id"
# The table has one row for each present cause.
_UNDELIVERED = """
SELECT DISTINCT namespace, channel FROM notices WHERE failed_at IS NOT NULL ORDER BY namespace, channel LIMIT 10
"""
# Index: the primary key of triggers, one probe a partition.
_LATE = """
SELECT count(*), clock_timestamp() - min(t.fire_at) FROM partitions p
CROSS JOIN LATERAL (
    SELECT fire_at FROM triggers t WHERE t.partition_id = p.partition_id ORDER BY fire_at LIMIT 1
) t
WHERE p.owner IS NOT NULL AND t.fire_at < clock_timestamp() - %s
  AND NOT EXISTS (SELECT FROM shard_identity WHERE halted_at IS NOT NULL)
"""


class Part(NamedTuple):
    """Shard to check."""

    conn: Connection
    shard: Shard
    settings: Settings


def old(part: Part) -> Iterator[Finding]:
    """Check the version of the PostgreSQL server."""
    if (version := part.conn.info.server_version // 10_000) < OLDEST_POSTGRES:
        yield finding(
            "database_old", f"shard {part.shard.name} runs PostgreSQL {version}", wanted=OLDEST_POSTGRES
        )


def read_only(part: Part) -> Iterator[Finding]:
    """Check that the database accepts writes; a standby does not."""
    if part.conn.execute("SHOW transaction_read_only").fetchone() == ("on",):
        yield finding("database_read_only", f"shard {part.shard.name} is read-only")


def skew(part: Part) -> Iterator[Finding]:
    """Compare the clocks of this machine and the database server."""
    before = clock.now()
    ((server_time,),) = part.conn.execute("SELECT clock_timestamp()").fetchall()
    ahead, behind = before - server_time, server_time - clock.now()  # excludes the duration of the query
    if (difference := max(ahead, behind)) > _MAX_SKEW:
        comparison = f"{difference.total_seconds():.0f} s {'ahead of' if difference == ahead else 'behind'}"
        yield finding(
            "clock_skew", f"this machine's clock is {comparison} the clock of shard {part.shard.name}"
        )


def connections(part: Part) -> Iterator[Finding]:
    """Check the number of free connections, and compare the limit with the need of the processes."""
    full = [row for row in part.conn.execute(_CONNECTED) if row[1] > _MAX_CONNECTIONS * row[2]]
    for scope, used, allowed in full:
        detail = f"{used} of {allowed} connections to {scope} of shard {part.shard.name} are in use"
        yield finding("connections_full", detail)
    ((available, nodes, workers),) = part.conn.execute(_AVAILABLE).fetchall()
    needed = capacity.NEEDED["api"] + nodes * capacity.NEEDED["node"] + workers * capacity.NEEDED["worker"]
    if available < needed and not full and not part.conn.pooled:
        processes = f"an API, {counted(nodes, 'node')} and {counted(workers, 'worker')}"
        detail = (
            f"shard {part.shard.name} leaves tocsin {available} connections, and {processes} need {needed}"
        )
        yield finding("connections_few", detail, needed=needed)


def set_aside(part: Part) -> Iterator[Finding]:
    """Check for schedules that the nodes cannot read."""
    if jobs := broken.postponed(part.conn):
        names = ", ".join(name or format_job_id(job_id) for job_id, name in jobs[:10])
        detail = f"nodes cannot read the schedule of {counted(len(jobs), 'job')} in shard {part.shard.name}: {names}"
        yield finding("triggers_set_aside", detail)


def days_ahead(part: Part) -> Iterator[Finding]:
    """Check for the table partitions of the next days, without which runs cannot be stored."""
    if missing := days.missing_days(part.conn, part.settings.days_ahead):
        yield finding(
            "days_missing", f"shard {part.shard.name} has no table partition for the runs of {missing[0]}"
        )


def owner(part: Part) -> Iterator[Finding]:
    """Check the roles of the nodes: only the owner of the tables can create and drop the partitions of days."""
    for role, table_owner in part.conn.execute(_FOREIGN_NODES):
        yield not_owner(part.shard, role, table_owner)


def not_owner(shard: Shard, role: str, table_owner: str) -> Finding:
    """Return the finding for a node's role that does not own the tables."""
    detail = f"the tables of shard {shard.name} belong to role {table_owner}, not to {role}"
    return finding("role_not_owner", detail, owner=table_owner)


def grants(part: Part) -> Iterator[Finding]:
    """Check that the roles of all processes can read and write every table."""
    for role, tables, schema in part.conn.execute(_UNGRANTED):
        names = ", ".join(dict.fromkeys(tables.split(", ")))
        detail = f"role {role} of shard {part.shard.name} lacks rights on {names}"
        yield finding("grants_missing", detail, role=role, schema=schema)


def retention(part: Part) -> Iterator[Finding]:
    """Check for days and runs that should have been removed, with one day of tolerance."""
    oldest = days.today(part.conn) - timedelta(days=part.settings.retention_days + 1)
    old_days = sorted(day for day in days.existing(part.conn) if day < oldest)
    # Live workflows can keep hundreds of days. A failing maintenance leaves the newest, since it does them last.
    sample = {*old_days[:_SAMPLED_DAYS], *old_days[-_SAMPLED_DAYS:]}
    if expired := [day for day in sample if kept_runs.is_overdue(part.conn, day, oldest)]:
        count = ("at least " if len(sample) < len(old_days) else "") + counted(len(expired), "day")
        yield finding(
            "days_kept",
            f"shard {part.shard.name} still has {count} past retention, since {min(expired)}",
        )


def bloat(part: Part) -> Iterator[Finding]:
    """Check for tables that consist mostly of dead rows."""
    for table, dead, live in part.conn.execute(_BLOATED, (_MAX_DEAD_ROWS,)):
        detail = f"table {table} of shard {part.shard.name} has {dead} dead rows and only {live} live rows"
        yield finding("bloat", detail, table=table)


def snapshot(part: Part) -> Iterator[Finding]:
    """Check for a snapshot that keeps PostgreSQL from removing dead rows."""
    if (oldest := snapshots.oldest(part.conn)).transactions >= _OLD_SNAPSHOT:
        age = f"{oldest.transactions:,} transactions old"
        yield finding(
            "snapshot_old", f"{oldest.holder} holds a snapshot of shard {part.shard.name} that is {age}"
        )


def replication(part: Part) -> Iterator[Finding]:
    """Check for unused replication slots, which retain the write-ahead log until the disk is full."""
    for (slot,) in part.conn.execute(_UNREAD):
        yield finding(
            "slot_unread", f"replication slot {slot} of shard {part.shard.name} has no consumer", slot=slot
        )


def locks(part: Part) -> Iterator[Finding]:
    """Check for sessions that block others without waiting themselves."""
    for pid, age, count in part.conn.execute(_HOLDERS, (_LOCK_WAIT,)):
        # Only members of pg_read_all_stats can see the times of other users' sessions.
        held = f"has held a lock for {span(age.total_seconds())}" if age else "holds a lock"
        detail = (
            f"session {pid} of shard {part.shard.name} {held} and blocks {counted(count, 'other session')}"
        )
        yield finding("locks_held", detail, pid=pid)


def overdue(part: Part) -> Iterator[Finding]:
    """Check for overdue triggers, except during maintenance."""
    for count, age in part.conn.execute(_LATE, (_OVERDUE,)):
        if count:
            lateness = f"are overdue by up to {span(age.total_seconds())}"
            yield finding(
                "triggers_overdue",
                f"triggers of {counted(count, 'partition')} in shard {part.shard.name} {lateness}",
            )


def stalled(part: Part) -> Iterator[Finding]:
    """Check for background services of nodes that make no progress with an item."""
    for node, service, item, seconds in stalls.reported(part.conn):
        detail = f"service {service} of node {node} has made no progress for {span(seconds)}: {item}"
        yield finding("service_stalled", detail, node=node)


def waiting(part: Part) -> Iterator[Finding]:
    """Check for runs that no worker has claimed, by tier and pool."""
    for use, (runs, age) in sorted(backlog.queued(part.conn).items()):
        if age > _WAITING:
            runs_text = f"{counted(runs, 'run')} of tier {use.tier}, pool {use.pool}"
            detail = f"{runs_text}, in shard {part.shard.name}: waiting for up to {span(age.total_seconds())}"
            yield finding("runs_waiting", detail, command=use.worker_command)


def held(part: Part) -> Iterator[Finding]:
    """Check for runs that wait for a team quota or a concurrency limit, and name the oldest permit."""
    for group in queue.waiting_runs(part.conn):
        if group.age > _WAITING.total_seconds():
            limit = f"the concurrency limit {group.key}" if group.key else "the team's quota"
            runs = f"{counted(group.runs, 'run')} of team {group.team} in shard {part.shard.name}"
            holder = permits.holder(part.conn, group.limit_key)
            oldest = f"; {holder} has held its permit the longest" if holder else ""
            yield finding("runs_held", f"waiting for {limit} for up to {span(group.age)}: {runs}{oldest}")


def dead_runs(part: Part) -> Iterator[Finding]:
    """Check for permanently failed runs that have not been redriven or discarded."""
    counts, is_complete = teams.failures(part.conn, part.settings.shards.partitions_of(part.shard))
    if counts:
        named = ", ".join(f"{count} of team {team}" for team, count in counts.most_common(10))
        runs = (
            f"{'' if is_complete else 'at least '}{counted(counts.total(), 'run')} of shard {part.shard.name}"
        )
        yield finding("dead_runs", f"{runs} failed permanently: {named}")


def notices(part: Part) -> Iterator[Finding]:
    """Check for notifications that a channel could not deliver within its retries."""
    if channels := [f"{channel} of {team}" for team, channel in part.conn.execute(_UNDELIVERED)]:
        yield finding("notices_undelivered", f"messages were not delivered by {', '.join(channels)}")


def dead_messages(part: Part) -> Iterator[Finding]:
    """Check for messages that no worker could decode; they are stored in the first shard."""
    if count := _count(part.conn, "dead_messages"):
        yield finding("dead_messages", f"{counted(count, 'message')} could not be decoded by any worker")


def _count(conn: Connection, table: str) -> int:
    """Return the number of rows of a table, up to a limit."""
    statement = f"SELECT count(*) FROM (SELECT FROM {table} LIMIT {_MAX_COUNTED_ROWS}) AS found"
    ((count,),) = conn.execute(statement.encode()).fetchall()
    return int(count)


def secret_keys(part: Part) -> Iterator[Finding]:
    """Check for secrets that the keys of this process cannot decrypt."""
    keys = part.settings.secret_keys.ids
    if keys and (rows := part.conn.execute(_OTHER_KEYS, (keys,)).fetchall()):
        names = ", ".join(f"{key} ({counted(count, 'secret')})" for key, count in rows)
        detail = f"shard {part.shard.name} has secrets with keys that this process does not have: {names}"
        yield finding("secret_keys_differ", detail)


CHECKS = (
    old, read_only, skew, locks, connections, owner, grants, days_ahead, retention, bloat, snapshot,
    replication, overdue, set_aside, stalled, waiting, held, dead_runs, notices, dead_messages, secret_keys,
)  # fmt: skip
