"""Past runs of the demo's jobs. They are written to the database, because no operation creates runs in the past."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from itertools import takewhile
from typing import Any, NamedTuple

from tocsin import clock, schedules
from tocsin.ids import parse_job_id, partition_of
from tocsin.store.schema import days
from tocsin.store.shards import connect

HISTORY = timedelta(days=14)
_DISMISSED_SHARE = 0.015


class Outcome(NamedTuple):
    """End of a run."""

    status: str
    reason: str | None = None
    http_status: int | None = None
    error: str | None = None


def _response(status: int, text: str) -> Outcome:
    return Outcome("failed", "http_status", status, f"the target responded with {status}: {text}")


_UNAVAILABLE = _response(503, "upstream connect error")
# Start of a name, how many of the job's latest runs are unresolved failures, and their outcome.
_FAILURES = (
    ("stock-sync-", 3, _UNAVAILABLE),
    ("payouts-us", 2, _response(401, "the API key has expired")),
    ("nightly-close", 1, _response(500, "ledger is locked")),
    ("product-feed-fr", 2, Outcome("failed", "timeout", None, "no response within 5m")),
    ("db-backup", 1, Outcome("failed", "exit_code", None, "the container ended with exit code 1")),
)
_RUNS = """
COPY runs (partition_id, job_id, scheduled_at, task_kind, status, reason, http_status, error, created_at, fired_at,
           started_at, attempt_started_at, finished_at, origin, attempt, job_version, tier) FROM STDIN
"""


def write(database_url: str, jobs: Sequence[dict[str, Any]]) -> None:
    """Give these jobs of the API two weeks of runs."""
    now = clock.now()
    chance = random.Random(1)
    start = now - HISTORY
    unresolved = []
    with connect(database_url) as conn:
        days.ensure(conn, [days.day_of(start + timedelta(days=day)) for day in range(HISTORY.days + 1)])
        with conn.transaction():
            with conn.cursor().copy(_RUNS) as rows:
                for job in jobs:
                    job_id = parse_job_id(job["jobId"])
                    kind = next(iter(job["task"]))
                    usual = chance.uniform(0.2, 40)
                    assert job_id is not None
                    for at, outcome, is_unresolved in _outcomes(
                        job, start, now - timedelta(minutes=2), chance
                    ):
                        key = (partition_of(job_id), job_id, at)
                        began = at + timedelta(seconds=chance.random() / 5)
                        ended = began + timedelta(seconds=usual * chance.uniform(0.7, 1.5))
                        origin = "schedule" if job["schedule"] else "manual"
                        rows.write_row(
                            (*key, kind, *outcome, at, at, began, began, ended, origin, 1, 1, "default")
                        )
                        unresolved += [(kind, key, ended)] if is_unresolved else []
            for kind, key, ended in unresolved:
                conn.execute("INSERT INTO dead_runs VALUES (%s, %s, %s, %s)", (*key, ended))
                if kind == "docker":
                    conn.execute(
                        "INSERT INTO run_logs VALUES (%s, %s, %s, 1, 1, 61, %s)", (*key, _log(key[2]))
                    )
            job_ids = [parse_job_id(job["jobId"]) for job in jobs]
            conn.execute("UPDATE jobs SET created_at = %s WHERE job_id = ANY(%s)", (start, job_ids))


def _outcomes(
    job: dict[str, Any], start: datetime, end: datetime, chance: random.Random
) -> Iterator[tuple[datetime, Outcome, bool]]:
    """Yield the scheduled times of a job with their outcomes, and whether each is an unresolved failure."""
    failing, failure = next(
        ((count, outcome) for name, count, outcome in _FAILURES if job["name"].startswith(name)), (0, None)
    )
    times = [end - timedelta(hours=3)] if failure else []
    if job["schedule"]:
        times = list(takewhile(lambda at: at < end, _times(schedules.parse(job["schedule"]), start)))
    is_http = "http" in job["task"]
    for number, at in enumerate(times):
        if failure and number >= len(times) - failing:
            yield at, failure, True
        elif is_http and job["owner"] != "data" and chance.random() < _DISMISSED_SHARE:
            yield at, _UNAVAILABLE, False
        else:
            yield at, Outcome("succeeded", http_status=200 if is_http else None), False


def _times(schedule: schedules.Schedule, after: datetime) -> Iterator[datetime]:
    while at := schedules.next_after(schedule, after):
        yield (after := at)


def _log(start: datetime) -> str:
    texts = [("stdout", f'pg_dump: dumping contents of table "orders_{number:02}"') for number in range(60)]
    texts.append(("stderr", "pg_dump: error: could not write to output file: No space left on device"))
    return json.dumps(
        [[n, (start + timedelta(seconds=n / 10)).isoformat(), *line] for n, line in enumerate(texts, start=1)]
    )
