"""Steady load from trigger to final row: start lateness, cost per run, and growth of memory and tables.

    python ops/bench/endurance.py [--rate 1000] [--seconds 1800] [--workers 2] [--nodes 1] [--shards 1] [--fail 0.0]

`--rate` jobs are due exactly on every whole second, as with cron. Nodes fire them, workers call a local target, and
every result is stored. PostgreSQL, RabbitMQ, nodes, workers and target share the machine.
`--backfill` is the number of past scheduled times that one backfill runs meanwhile, 100 concurrently; their lateness is
not counted. `--fail` is the fraction of calls that the target rejects once with 503, which are then retried after the
default backoff.

Lateness is the time of the first start minus the scheduled time, by the database's clock. CPU time covers whole process
trees. Table sizes are compared with the size of the live rows: their `pg_column_size` plus 28 bytes per row. Samples
for the charts are saved next to the results, in `NAME-curves.json`.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

import psycopg
import report
import stand
import usage
from report import Figure

_PERIOD = 30  # seconds between two runs of one job
_SLOT = 10  # seconds per data point of the lateness chart
_SAMPLE_INTERVAL = 5.0  # seconds between two samples of the sizes
_ENDED = "SELECT count(*) FILTER (WHERE finished_at < %s), count(*) FILTER (WHERE finished_at IS NOT NULL), count(*)"
_DUE = " FROM runs WHERE scheduled_at >= %s AND scheduled_at < %s"
_LATENESS = """
SELECT floor(extract(epoch FROM scheduled_at - %s) / %s)::int,
       round(extract(epoch FROM coalesce(started_at, clock_timestamp()) - scheduled_at) * 1000)::int, count(*)
"""
_SIZES = """
SELECT sum(pg_total_relation_size(c.oid))::float8, sum(pg_stat_get_dead_tuples(c.oid))::float8
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE n.nspname = 'public' AND c.relkind = 'r'
"""
_HISTORY = """
SELECT sum(pg_total_relation_size(inhrelid))::float8, (SELECT count(*) FROM runs)
FROM pg_inherits WHERE inhparent IN ('runs'::regclass, 'attempts'::regclass, 'run_outputs'::regclass)
"""
_WAL = "SELECT pg_wal_lsn_diff(pg_current_wal_lsn(), '0/0')::float8"
Connection = psycopg.Connection[Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class Shards:
    """Connections to all shards, with queries that combine their results."""

    all: list[Connection]

    def sums(self, statement: str, arguments: tuple[Any, ...] = ()) -> list[float]:
        """Run a single-row query on every shard; return the sum of each column."""
        rows = [conn.execute(statement.encode(), arguments).fetchone() for conn in self.all]
        return [sum(float(row[n]) for row in rows if row) for n in range(len(rows[0] or ()))]

    def rows(self, statement: str, arguments: tuple[Any, ...]) -> list[Any]:
        """Run a query on every shard; return all rows."""
        return [row for conn in self.all for row in conn.execute(statement.encode(), arguments)]


def fill(shards: Shards, servers: stand.Stand, url: str, rate: int, lead: float) -> datetime:
    """Create `rate` jobs for every second of the period; return the first scheduled time."""
    task = {"http": {"url": url, "method": "GET"}}
    scheduled_at = stand.later(shards.all[0], lead)
    share = rate // len(shards.all)
    for second in range(_PERIOD):
        due = scheduled_at + timedelta(seconds=second)
        for conn, (_, partitions) in zip(shards.all, servers.shards, strict=True):
            stand.fill(
                conn, share, due, task=task, every=f"{_PERIOD}s", specs=1, name=f"s{second}", partitions=partitions
            )  # fmt: skip
    remaining = (scheduled_at - stand.database_now(shards.all[0])).total_seconds()
    if remaining < 5:
        raise SystemExit(f"Creating the jobs took too long, {remaining:.0f} s are left; raise --lead")
    return scheduled_at


def backfill(conn: Connection, url: str, at: datetime, times: int) -> None:
    """Create a backfill whose scheduled times are 20 s apart and end an hour before `at`."""
    last = at - timedelta(hours=1)
    first = last - timedelta(seconds=20 * (times - 1))
    task = {"http": {"url": url, "method": "GET"}}
    stand.fill(conn, 1, at + timedelta(days=1), task=task, every="20s", specs=1, name="past")
    conn.execute(
        "INSERT INTO backfills (partition_id, backfill_id, job_id, spec_id, namespace, job_name, again, state, from_at,"
        " to_at, cursor, most, total) SELECT partition_id, job_id, job_id, spec_id, namespace, name, 'none', 'running',"
        " %s, %s, %s, 100, %s FROM jobs WHERE starts_with(name, 'past')",
        (first, last, first - timedelta(microseconds=1), times),
    )


def main() -> int:
    """Measure and report."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rate", type=int, default=1000)
    parser.add_argument("--seconds", type=int, default=1800)
    parser.add_argument("--workers", type=int, default=2)
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--shards", type=int, default=1)
    parser.add_argument("--fail", type=float, default=0.0)
    parser.add_argument("--backfill", type=int, default=0)
    parser.add_argument("--lead", type=float, default=0.0, help="seconds to create jobs; 0 uses an estimate")
    options = parser.parse_args()
    with stand.servers(options.shards) as servers, ExitStack() as stack:
        figures, curves = _measure(servers, stack, options)
    report.write(figures)
    report.leave("curves", curves)
    return 0


def _start(
    servers: stand.Stand, stack: ExitStack, options: argparse.Namespace, target: int
) -> dict[str, int]:
    """Start nodes and workers; return the root of the process tree to measure for each role."""
    roles = {"target": target, "rabbitmq": servers.rabbitmq_pid}
    for number, pid in enumerate(servers.postgres_pids):
        roles[_numbered("postgres", number)] = pid
    for number in range(options.nodes):
        roles[_numbered("node", number)] = stand.child(stack, ["-m", "beatshard"], servers.env()).pid
    for number in range(options.workers):
        roles[_numbered("worker", number)] = stand.child(stack, ["-m", "tocsin_tasks"], servers.env()).pid
    return roles


def _numbered(role: str, number: int) -> str:
    return f"{role} {number + 1}" if number else role


def _measure(
    servers: stand.Stand, stack: ExitStack, options: argparse.Namespace
) -> tuple[list[Figure], dict[str, Any]]:
    target, url = stand.target(stack, str(options.fail))
    shards = Shards(all=[stack.enter_context(stand.connect(url)) for url, _ in servers.shards])
    clock = shards.all[0]
    start = fill(shards, servers, url, options.rate, options.lead or 10 + options.rate * _PERIOD / 3000)
    if options.backfill:
        backfill(clock, url, start, options.backfill)
    roles = _start(servers, stack, options, target)
    meter = usage.Meter(roles)
    stand.wait_until(clock, start)
    meter.start()
    wal = shards.sums(_WAL)[0]
    end, sizes = start + timedelta(seconds=options.seconds), []
    sampled_at = float("-inf")
    while (now := stand.database_now(clock)) < end:
        if time.monotonic() - sampled_at >= _SAMPLE_INTERVAL:
            sampled_at = time.monotonic()
            memory = {name: round(usage.resident(pid), 1) for name, pid in roles.items()}
            tables, dead = shards.sums(_SIZES)
            sizes.append({"second": (now - start).total_seconds(), "memory": memory, "tables": tables, "dead": dead,
                          "wal": shards.sums(_WAL)[0] - wal})  # fmt: skip
        time.sleep(1.0)
        meter.sample()
    costs = meter.seconds()
    drain_seconds = drain(shards, start, end)
    # Jobs keep firing while the backlog drains, so the WAL is divided by all runs that have finished by now.
    wal_per_run = (shards.sums(_WAL)[0] - wal) / max(1.0, shards.sums(_ENDED + " FROM runs", (end,))[1])
    done, _, due = shards.sums(_ENDED + _DUE, (end, start, end))
    lateness = shards.rows(_LATENESS + _DUE + " GROUP BY 1, 2", (start, _SLOT, start, end))
    result = {"costs": costs, "done": done, "due": due, "wal": wal_per_run, "waited": drain_seconds, "late": lateness,
            "memory": {n: usage.resident(p, "VmHWM") for n, p in roles.items()}}  # fmt: skip
    curves = {"rate": options.rate, "sizes": sizes, "lateness": _curve(lateness)}
    return _figures(shards, options, result), curves


def percentile(lateness: Counter[int], share: float) -> float:
    """Return a percentile in seconds from a histogram in milliseconds."""
    remaining = sum(lateness.values()) * share
    for milliseconds in sorted(lateness):
        remaining -= lateness[milliseconds]
        if remaining <= 0:
            return milliseconds / 1000
    return 0.0


def _curve(lateness: list[tuple[int, int, int]]) -> list[dict[str, float]]:
    """Return the p50 and p99 lateness of every time slot."""
    slots: dict[int, Counter[int]] = {}
    for slot, milliseconds, count in lateness:
        slots.setdefault(slot, Counter())[milliseconds] += count
    return [
        {"second": slot * _SLOT, "p50": percentile(slots[slot], 0.5), "p99": percentile(slots[slot], 0.99)}
        for slot in sorted(slots)
    ]


def drain(shards: Shards, start: datetime, end: datetime) -> float:
    """Wait up to 60 s for all due runs to finish; return the seconds waited, a measure of the final backlog."""
    started_at = time.monotonic()
    while time.monotonic() - started_at < 60:
        _, ended, due = shards.sums(_ENDED + _DUE, (end, start, end))
        if ended >= due:
            break
        time.sleep(0.5)
    return time.monotonic() - started_at


def _figures(shards: Shards, options: argparse.Namespace, result: dict[str, Any]) -> list[Figure]:
    runs = max(1.0, result["done"])
    conditions = f"{options.rate}/s for {options.seconds} s; workers: {options.workers}"
    if options.nodes > 1 or options.shards > 1:
        conditions += f", nodes: {options.nodes}, shards: {options.shards}"
    if options.backfill:
        (backfill_runs,) = shards.sums("SELECT count(*) FROM runs WHERE origin = 'backfill'")
        conditions += f"; {backfill_runs:.0f} of {options.backfill} past times run meanwhile"
    if options.fail:
        conditions += f"; {options.fail:.0%} fail once"
    size, dead = shards.sums(_SIZES)
    history, stored_runs = shards.sums(_HISTORY)
    live = sum(live_bytes(conn) for conn in shards.all)
    lateness: Counter[int] = Counter()
    for _, milliseconds, count in result["late"]:
        lateness[milliseconds] += count
    figures = [
        Figure(figure="end to end, ended in time", value=result["done"] / options.seconds, unit="runs/s",
               reference=float(options.rate), conditions=f"{conditions}; {result['due']:.0f} were due"),
        Figure(figure="end to end, start lateness p50", value=percentile(lateness, 0.5), unit="s", conditions=conditions),
        Figure(figure="end to end, start lateness p99", value=percentile(lateness, 0.99), unit="s", conditions=conditions),
        Figure(figure="end to end, last one ended after", value=result["waited"], unit="s", conditions=conditions),
        Figure(figure="WAL", value=result["wal"], unit="bytes/run", conditions=conditions),
        Figure(figure="tables and indexes", value=size / 2**20, unit="MiB", reference=live / 2**20,
               conditions=f"reference: live rows; {dead:.0f} dead tuples"),
        Figure(figure="a run in the history", value=history / max(1.0, stored_runs), unit="bytes",
               conditions=f"{stored_runs:.0f} runs with their indexes"),
    ]  # fmt: skip
    if options.fail:
        (failed_attempts,) = shards.sums("SELECT count(*) FROM attempts")
        figures.append(
            Figure(
                figure="attempts that failed", value=failed_attempts, unit="attempts", conditions=conditions
            )
        )
    figures += [
        Figure(figure=f"CPU of {name}", value=cpu / runs * 1e6, unit="s/M runs",
               conditions=f"{cpu:.0f} s for {result['done']:.0f} runs; peak {result['memory'][name]:.0f} MiB")
        for name, cpu in result["costs"].items()
    ]  # fmt: skip
    return figures


def live_bytes(conn: Connection) -> float:
    """Return the size of the rows of all tables, without indexes and free space."""
    names = conn.execute(
        "SELECT c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace"
        " WHERE n.nspname = 'public' AND c.relkind = 'r'"
    ).fetchall()
    total = 0.0
    for (name,) in names:
        statement = f'SELECT coalesce(sum(pg_column_size(t.*)), 0)::float8 + 28 * count(*) FROM "{name}" t'
        total += conn.execute(statement.encode()).fetchone()[0]  # type: ignore[index]
    return total


if __name__ == "__main__":
    sys.exit(main())
