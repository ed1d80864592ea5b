"""Data set of `peak.py`: the jobs of a burst, once alone and once spread among jobs that never become due.

The jobs of the burst are created through the REST API. The API would need hours for the others, so they are copies of
one job's rows. Their IDs, names and pages alternate with those of the burst.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from itertools import count, islice
from typing import Any
from urllib.parse import urlsplit
from uuid import UUID

import psycopg
import shapes
import stand

from tocsin import Client
from tocsin.ids import PARTITIONS, new_job_id, partition_of, partition_of_name
from tocsin.store.schema.migrate import upgrade

PERIOD = 30 * 86_400  # seconds; only `make_due` lets a job run
_BATCH = 500  # jobs per request
_TEMPLATE = "idle-template"
_COPIED_TABLES = ("specs", "checks", "secrets")
_SECONDARY_INDEXES = """
SELECT indexrelid::regclass::text, pg_get_indexdef(indexrelid) FROM pg_index
WHERE indrelid IN ('jobs'::regclass, 'triggers'::regclass) AND NOT indisprimary
"""
_MAKE_DUE = """
UPDATE triggers t SET fire_at = %s, scheduled_at = %s FROM unnest(%s::int2[], %s::uuid[]) AS k (partition_id, job_id)
WHERE t.partition_id = k.partition_id AND t.job_id = k.job_id AND t.kind = 'schedule'
"""


@dataclass(frozen=True, slots=True)
class Shards:
    """Databases of one installation, with equal ranges of partitions."""

    urls: Sequence[str]

    @property
    def ranges(self) -> list[range]:
        bounds = [PARTITIONS * number // len(self.urls) for number in range(len(self.urls) + 1)]
        return list(map(range, bounds, bounds[1:], strict=False))

    @property
    def setting(self) -> str:
        """Value of TOCSIN_DATABASE_URL."""
        return ",".join(
            f"{part[0]}-{part[-1]}={url}" for part, url in zip(self.ranges, self.urls, strict=True)
        )

    def query(self, statement: str, arguments: Sequence[Any] | None = None) -> list[Any]:
        """Execute a statement in each shard, and return the rows of all."""
        rows = []
        for url in self.urls:
            with stand.connect(url) as conn:
                cursor = conn.execute(statement.encode(), arguments)
                rows += cursor.fetchall() if cursor.description else []
        return rows


def create_shards(stack: ExitStack, servers: Sequence[str], name: str) -> Shards:
    """Create a database on each server, which is dropped when the stack closes."""
    Shards(servers).query(f"CREATE DATABASE {name}")
    stack.callback(Shards(servers).query, f"DROP DATABASE {name} WITH (FORCE)")
    shards = Shards([urlsplit(url)._replace(path=f"/{name}").geturl() for url in servers])
    for url, partitions in zip(shards.urls, shards.ranges, strict=True):
        upgrade(url, first=partitions[0], last=partitions[-1])
        stand.add_history(url)
    return shards


def create_burst(servers: stand.Stand, shards: Shards, target: shapes.Target, shape: str, jobs: int) -> None:
    """Create the jobs of the burst, and the job whose rows `fill` copies."""
    now = datetime.now(UTC) - timedelta(seconds=1)

    def document(number: int, job_shape: str) -> dict[str, Any]:
        job = shapes.job(job_shape, number, now, target)
        job["schedule"]["every"] = f"{PERIOD + (number if job_shape == 'usual' else 0)}s"
        return job

    with ExitStack() as stack:
        installation = replace(servers, database=shards.setting)
        url, _ = stand.tocsin(stack, installation, roles=(), **shapes.settings_of(shape, target))
        client = stack.enter_context(Client(url, timeout=300))
        client.request("PUT", "/secrets/token", {"value": "t" * 32})
        client.create_job({"name": "alerts", "task": {"notice": {"webhook": f"{target.http[0]}/alerts"}}})
        client.create_job(document(jobs, "plain") | {"name": _TEMPLATE})
        for first in range(0, jobs, _BATCH):
            items = [{"job": document(number, shape)} for number in range(jobs)[first : first + _BATCH]]
            client.request("POST", "/jobs/apply", {"jobs": items})
    shards.query("VACUUM ANALYZE")


def burst_keys(shards: Shards) -> list[UUID]:
    """Return the IDs of the burst's jobs from the shards in which they are alone."""
    return [job_id for (job_id,) in shards.query("SELECT job_id FROM jobs WHERE name ^@ 'job-'")]


def make_due(shards: Shards, job_ids: Sequence[UUID], due: datetime) -> None:
    """Move the next time of these jobs. The checkpoint makes the burst write each page in full, as after an hour.

    The checks of service levels are postponed, or those of an earlier burst would count for this one.
    """
    shards.query(
        "UPDATE checks SET check_at = now() + interval '1 day' WHERE check_at < now() + interval '1 hour'"
    )
    shards.query(_MAKE_DUE, (due, due, [partition_of(job_id) for job_id in job_ids], list(job_ids)))
    shards.query("CHECKPOINT")


def fill(alone: Shards, full: Shards, jobs: int) -> None:
    """Copy the jobs of `alone` into `full`, and add idle jobs up to a total of `jobs`."""
    of_template = f"SELECT job_id FROM jobs WHERE name = '{_TEMPLATE}'"
    (job,), (trigger,) = (
        [row for url in alone.urls for row in _rows(url, table, f"job_id IN ({of_template})")]
        for table in ("jobs", "triggers")
    )
    specs = {row["spec_id"]: row for url in alone.urls for row in _rows(url, "specs")}
    with ProcessPoolExecutor(len(full.urls)) as loaders:
        loads = [
            loaders.submit(
                _fill_shard,
                source,
                url,
                partitions,
                jobs // len(full.urls),
                job,
                trigger,
                specs[job["spec_id"]],
            )
            for source, url, partitions in zip(alone.urls, full.urls, full.ranges, strict=True)
        ]
        for load in loads:
            load.result()


Row = dict[str, str]  # in the text format of COPY


def _fill_shard(
    source: str, url: str, partitions: range, total: int, job: Row, trigger: Row, spec: Row
) -> None:
    originals = sorted(_rows(source, "jobs"), key=lambda row: row["job_id"])
    triggers = {row["job_id"]: row for row in _rows(source, "triggers")}
    names = (
        name for number in count() if partition_of_name("default", name := f"idle-{number}") in partitions
    )
    with stand.connect(url) as conn, stand.connect(url) as second_conn:
        conn.execute("SET maintenance_work_mem = '1GB'")
        for table in _COPIED_TABLES:
            rows = _rows(source, table)
            with conn.cursor().copy(f"COPY {table} FROM STDIN".encode()) as copy:
                copy.write(_lines(rows if table != "specs" or spec in rows else [*rows, spec]))
        indexes = conn.execute(_SECONDARY_INDEXES).fetchall()
        for name, _ in indexes:  # building them afterwards takes a fraction of the time
            conn.execute(f"DROP INDEX {name}".encode())
        with (
            conn.cursor().copy("COPY jobs FROM STDIN") as job_copy,
            second_conn.cursor().copy("COPY triggers FROM STDIN") as trigger_copy,
        ):
            for position, original in enumerate(originals):
                size = total * (position + 1) // len(originals) - total * position // len(originals)
                keys = list(_idle_keys(islice(names, max(size - 1, 0)), UUID(original["job_id"])))
                job_copy.write(_lines([original, *(_idle_job(job, *key) for key in keys)]))
                own_triggers = [triggers[original["job_id"]]] if original["job_id"] in triggers else []
                trigger_copy.write(_lines([*own_triggers, *(trigger | key for _, key in keys)]))
        for _, definition in indexes:
            conn.execute(definition)
        conn.execute("VACUUM ANALYZE")


def _idle_keys(names: Iterator[str], neighbour: UUID) -> Iterator[tuple[str, Row]]:
    """Yield the names with the keys of jobs that were created together with the neighbour."""
    created_at = datetime.fromtimestamp((neighbour.int >> 80) / 1000, UTC)
    for name in names:
        job_id = new_job_id("default", name, created_at)
        yield name, {"partition_id": str(partition_of(job_id)), "job_id": job_id.hex}


def _idle_job(template: Row, name: str, key: Row) -> Row:
    return template | key | {"name": name, "definition": template["definition"].replace(_TEMPLATE, name)}


def _rows(url: str, table: str, condition: str = "true") -> list[Row]:
    conn: psycopg.Connection[Any]
    with stand.connect(url) as conn:
        columns = [
            column.name for column in conn.execute(f"TABLE {table} LIMIT 0".encode()).description or ()
        ]
        with conn.cursor().copy(f"COPY (SELECT * FROM {table} WHERE {condition}) TO STDOUT".encode()) as copy:
            return [dict(zip(columns, bytes(line).decode()[:-1].split("\t"), strict=True)) for line in copy]


def _lines(rows: Sequence[Row]) -> str:
    return "".join("\t".join(row.values()) + "\n" for row in rows)
