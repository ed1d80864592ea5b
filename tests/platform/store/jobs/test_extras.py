"""Fields of jobs outside the definition: the previous release edits such jobs, and a newer one adds more fields."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from typing import Any

import pytest

from tests.support.builder import Bench
from tests.support.patience import PATIENCE
from tests.support.platform import Platform
from tests.support.previous import unpack
from tocsin.ids import partition_of
from tocsin.model.job import JobDocument
from tocsin.store import jobs
from tocsin.store.cluster import features
from tocsin.store.cluster.features import Feature
from tocsin.store.edits import job_edits
from tocsin.store.jobs import JobRef
from tocsin.store.shards import engine_for
from tocsin.store.triggers import partitions

EDIT = """
import sys
from uuid import UUID
from tocsin.ids import partition_of
from tocsin.store.jobs import edits
from tocsin.store.jobs import JobRef, edits
from tocsin.store.shards import engine_for
job = UUID(sys.argv[2])
with engine_for(sys.argv[1]).begin() as conn:
    ref = JobRef(partition=partition_of(job), namespace="default", job_id=job)
    edited = edits.edit(conn, ref, lambda document: {**document, **eval(sys.argv[3])})
print(edited.document["description"], edited.version)
"""
LEVEL = {"startWithinSec": 60}
WITHOUT_EXTRAS = "4ec3814"  # the last release that does not know them
STORED = {"serviceLevel": LEVEL, "later": {"a": 1}}  # one field is of a newer release


@pytest.mark.slow
def test_edits_of_the_previous_release_and_of_this_one_keep_extras(bench: Bench, database_url: str) -> None:
    job = bench.job(schedule="0 2 * * *", catchUp="all")
    bench.conn.execute("UPDATE jobs SET extras = %s", (json.dumps(STORED),))
    previous = unpack(WITHOUT_EXTRAS)

    def edit_before(**changes: Any) -> str:
        done = subprocess.run(
            [sys.executable, "-c", EDIT, database_url, str(job), repr(changes)],
            env={**os.environ, **previous},
            capture_output=True,
            text=True,
            timeout=PATIENCE,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    assert edit_before(description="edited") == "edited 2\n"
    ref = JobRef(partition=partition_of(job), namespace="default", job_id=job)
    with engine_for(database_url).begin() as conn:
        edited = job_edits.set_paused(conn, ref, True)
        assert jobs.get(conn, ref).document == edited.document
    assert edited.document["description"] == "edited"
    assert "later" not in edited.document
    assert edited.document["serviceLevel"] == {**LEVEL, "succeedWithinSec": None}
    assert bench.conn.execute("SELECT extras, version FROM jobs").fetchall() == [(STORED, 3)]
    edit_before(schedule=None)
    with engine_for(database_url).begin() as conn:
        edited = job_edits.set_paused(conn, ref, False)
    assert "serviceLevel" not in edited.document, "it needs a schedule"
    assert bench.conn.execute("SELECT extras FROM jobs").fetchall() == [({"later": {"a": 1}},)]


def test_job_without_extras_stores_none(bench: Bench, database_url: str) -> None:
    document = JobDocument.model_validate({"name": "plain", "task": {"http": {"url": "http://127.0.0.1:1/"}}})
    with engine_for(database_url).begin() as conn:
        job = jobs.create(conn, document, "default")
        ref = JobRef(partition=job.partition, namespace="default", job_id=job.job_id)
        job_edits.set_paused(conn, ref, True)
    assert bench.conn.execute("SELECT extras IS NULL FROM jobs").fetchall() == [(True,)]


def test_processes_that_do_not_know_a_feature_are_found(
    bench: Bench, database_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker, node = (
        Feature(name=f"new-{role}", role=role, pointer=f"#/schedule/{role}") for role in ("worker", "node")
    )
    assert features.used({"schedule": {"worker": 1}}) == []
    monkeypatch.setattr(features, "FEATURES", (worker, node))
    assert features.used({"schedule": {"worker": 1, "node": None}}) == [worker]
    assert features.used({"schedule": None}) == []

    def older(feature: Feature) -> str | None:
        with engine_for(database_url).connect() as conn:
            problem = features.older_process(conn, feature)
        return problem and problem.detail.partition(" runs ")[0]

    def register(name: str, known: Any, expires: str) -> None:
        bench.conn.execute(
            "INSERT INTO workers (worker_id, tiers, slots, features, expires_at)"
            f" VALUES (%s, '{{default}}', 1, %s, clock_timestamp() + interval '{expires}')",
            (name, known),
        )

    register("new", ["new-worker", "other"], "1 minute")
    register("gone", None, "-1 minute")
    assert older(worker) is None
    register("old", None, "1 minute")
    assert older(worker) == "worker old"

    assert older(node) is None
    partitions.acquire(bench.conn, [1, 2], "node-new")
    assert older(node) is None
    # As an older node does.
    bench.conn.execute("UPDATE partitions SET owner = 'node-old' WHERE partition_id = 2")
    assert older(node) == "node node-old"
    partitions.acquire(bench.conn, [2], "node-new")
    assert older(node) is None
    monkeypatch.setattr(features, "FEATURES", ())
    partitions.acquire(bench.conn, [1], "node-other")
    assert older(node) == "node node-other"


HTTP = {"http": {"url": "http://127.0.0.1:1/"}}
DAILY = {"schedule": "0 2 * * *", "task": HTTP}
EDITABLE = {
    "level": {**DAILY, "serviceLevel": {"startWithin": "1m"}},
    "notify": {**DAILY, "notify": ["alerts", "on-call"]},
    "after": {**DAILY, "after": {"jobs": ["level"], "wait": "1h"}},
}
UNKNOWN = {
    "any": {"schedule": {"any": ["0 2 * * *", "every 5h"]}, "task": HTTP},
    "except": {"schedule": {"cron": "0 2 * * *", "except": {"weekdays": ["sun"]}}, "task": HTTP},
    "workday": {"schedule": "0 2 LW * *", "task": HTTP},
    "channel": {"task": {"notice": {"webhook": "http://127.0.0.1:1/"}}},
}


@pytest.mark.slow
def test_api_of_the_previous_release_lists_every_job_and_loses_no_key(
    database_url: str, redis_url: str
) -> None:
    """It reads and edits the jobs that it can execute, and refuses to edit the others."""
    with Platform(database_url, redis_url) as platform:
        new, old = platform.client, platform.api_with(**unpack(WITHOUT_EXTRAS))
        documents = {
            name: new.post("/jobs", json={"name": name, **job}).raise_for_status().json()
            for name, job in (EDITABLE | UNKNOWN).items()
        }
        assert {job["name"] for job in old.get("/jobs").json()["items"]} == documents.keys()
        for name, before in documents.items():
            path = f"/jobs/name:{name}"
            assert name in UNKNOWN or old.get(path).status_code == 200, name
            edit = old.patch(path, json={"description": "edited"})
            assert edit.status_code == (200 if name in EDITABLE else 422), name
            after = new.get(path).json()
            changed = {key for key in before.keys() - {"warnings"} if after[key] != before[key]}
            assert changed == ({"description", "version", "updatedAt"} if name in EDITABLE else set()), name
