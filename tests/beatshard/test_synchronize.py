"""Synchronizing an app's entries when jobs from other sources exist."""

from __future__ import annotations

import pytest

from beatshard.celery_beat.entries import SOURCE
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


def test_jobs_of_a_former_name_are_named_also_if_no_entry_has_their_names(database_url: str) -> None:
    shards = parse_shards(database_url)
    synchronize(shards, "default", "old", [entry("beat.a", "old")])
    with pytest.raises(ConflictError, match=r"'old' already has jobs named beat\.a;"):
        synchronize(shards, "default", "new", [entry("beat.other", "new")])
