"""Synchronizing an app's entries when jobs from other sources exist."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from celery.schedules import crontab

from beatshard.celery_beat.entries import SOURCE, jobs_of
from beatshard.celery_beat.synchronize import synchronize
from tocsin.errors import ConflictError
from tocsin.model.job import JobDocument
from tocsin.store.shards import connect, parse_shards


def entry(name: str, app: str) -> JobDocument:
    return JobDocument.model_validate(
        {
            "name": name,
            "labels": {"source": SOURCE, "app": app} if app else {},
            "schedule": {"every": "60s", "anchor": "2026-01-01T00:00:00Z"},
            "task": {"celery": {"name": "proj.note"}},
        }
    )


def test_jobs_in_the_way_are_all_named_before_anything_is_written(database_url: str) -> None:
    shards = parse_shards(database_url)
    synchronize(shards, "default", "old", [entry("beat.a", "old"), entry("beat.b", "old")])
    entries = [entry(name, "new") for name in ("beat.0-first", "beat.a", "beat.b", "beat.z-last")]
    with pytest.raises(ConflictError) as refused:
        synchronize(shards, "default", "new", entries)
    assert "'old' already has jobs named beat.a, beat.b" in str(refused.value)
    assert "for job in beat.a beat.b; do tocsin job delete" in str(refused.value)
    with connect(database_url) as conn:
        names = conn.execute("SELECT name FROM jobs ORDER BY name").fetchall()
    assert names == [("beat.a",), ("beat.b",)]
    done = synchronize(shards, "default", "old", [entry("beat.a", "old")])
    assert (done.kept, done.removed) == (1, 1)


def test_entry_that_cannot_be_read_or_stored_stops_no_other(database_url: str) -> None:
    plain = {"task": "proj.note", "schedule": 60}
    entries: dict[Any, Any] = {
        "none": None,
        7: plain,
        "clock": {**plain, "schedule": crontab(nowfun=lambda: 1 / 0)},
        "queue": {**plain, "options": {"queue": "\0"}},
        "args": {**plain, "args": ["\0", "\ud800", float("nan")], "kwargs": {"\0": 1}},
        "plain": plain,
    }
    documents, refused = jobs_of(entries, app="shop", zone="UTC", now=datetime.now(UTC))
    done = synchronize(parse_shards(database_url), "default", "shop", documents)
    assert [line.partition(":")[0] for line in refused + done.refused] == [
        "beat_schedule['none']", "beat_schedule[7]", "beat_schedule['clock']", "job beat.queue",
    ]  # fmt: skip
    assert done.created == 2
    assert documents[1].task.celery.app_entry, "the app sends the real arguments"


def test_jobs_of_a_former_name_are_named_also_if_no_entry_has_their_names(database_url: str) -> None:
    shards = parse_shards(database_url)
    synchronize(shards, "default", "old", [entry("beat.a", "old")])
    with pytest.raises(ConflictError, match=r"'old' already has jobs named beat\.a;"):
        synchronize(shards, "default", "new", [entry("beat.other", "new")])


def test_many_jobs_are_created_together_and_count_from_the_start(database_url: str) -> None:
    shards, started_at = (
        parse_shards(database_url),
        datetime.now(UTC).replace(microsecond=0) - timedelta(seconds=30),
    )
    entries = {f"tenant-{number}": {"task": "proj.note", "schedule": 10} for number in range(1200)}
    documents, _ = jobs_of(entries, app="shop", zone="UTC", now=started_at)
    with ThreadPoolExecutor(2) as beats:
        results = list(
            beats.map(lambda _: synchronize(shards, "default", "shop", documents, since=started_at), range(2))
        )
    assert [sum(result.created for result in results), sum(result.kept for result in results)] == [1200, 1200]
    with connect(database_url) as conn:
        assert conn.execute("SELECT count(DISTINCT xmin::text) FROM jobs").fetchone() == (3,)
        first_times = conn.execute("SELECT DISTINCT scheduled_at FROM triggers").fetchall()
    assert first_times == [(started_at + timedelta(seconds=10),)]


@pytest.mark.parametrize(("new_days", "expected"), [(6, timedelta(days=1)), (4, timedelta(seconds=5))])
def test_changed_interval_counts_from_the_last_time(database_url: str, new_days, expected) -> None:
    shards = parse_shards(database_url)
    now = datetime.now(UTC)

    def deploy(days: int, anchor: datetime) -> None:
        schedule = {"everySec": days * 86_400, "anchor": anchor.isoformat()}
        document = entry("beat.a", "shop").document() | {"schedule": schedule}
        synchronize(shards, "default", "shop", [JobDocument.model_validate(document)])

    deploy(7, now - timedelta(days=12))
    deploy(new_days, now)
    with connect(database_url) as conn:
        [(first_time,)] = conn.execute("SELECT scheduled_at FROM triggers WHERE kind = 'schedule'")
    assert abs(first_time - now - expected) < timedelta(hours=1)
