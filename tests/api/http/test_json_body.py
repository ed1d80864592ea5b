"""A task's body or arguments reach the worker exactly as written, also after edits."""

from __future__ import annotations

import asyncio
import json
from datetime import timedelta
from typing import Any
from uuid import uuid4

import pytest

from tests.support.api import Api
from tocsin.ids import parse_run_id
from tocsin.store.attempts import leases
from tocsin.store.attempts.records import Lease
from tocsin.store.shards import async_connections

BODY = '{"method": "pay", "id": 7, "params": {"to": "b", "amount": 1.5, "cc": [{"z": 1, "a": 2}]}}'


def claimed_task(api: Api) -> dict[str, Any]:
    """Return the task that a worker receives with a new run."""
    key = parse_run_id(api.http.post("/jobs/name:nightly/runs").json()["runId"])
    assert key is not None
    api.db.execute("UPDATE runs SET status = 'queued', attempt = 1 WHERE status = 'scheduled'")

    async def claim() -> Any:
        async with await async_connections.connect(api.url) as conn:
            requested_leases = [Lease(key=key, attempt=1, token=uuid4())]
            return await leases.claim(conn, requested_leases, owner="w", lease=timedelta(seconds=30))

    return asyncio.run(claim())[key].task


def claimed_body(api: Api) -> str:
    return json.dumps(claimed_task(api)["http"]["json"])


def shown_body(api: Api) -> str:
    (job,) = api.http.get("/jobs").json()["items"]
    return json.dumps(job["task"]["http"]["json"])


def test_body_comes_back_as_it_was_written(api: Api) -> None:
    task = {"http": {"url": "https://example.org/", "json": json.loads(BODY)}}
    api.job(task=task)
    assert (shown_body(api), claimed_body(api)) == (BODY, BODY)
    edited = api.http.patch("/jobs/name:nightly", json={"timeout": "5m"}).json()
    assert (json.dumps(edited["task"]["http"]["json"]), claimed_body(api)) == (BODY, BODY)


def test_reordering_keys_counts_as_a_change(api: Api) -> None:
    api.job(task={"http": {"url": "https://example.org/", "json": {"a": 1, "b": 2}}})
    task = {"http": {"url": "https://example.org/", "json": {"b": 2, "a": 1}}}
    for _ in range(2):
        made = api.http.post(
            "/jobs/apply", json={"jobs": [{"job": {"name": "nightly", "task": task}, "version": 1}]}
        )
        assert made.status_code == 200, made.text
    assert claimed_body(api) == '{"b": 2, "a": 1}'
    assert api.http.get("/jobs/name:nightly").json()["version"] == 2


def test_edit_by_an_older_release_counts(api: Api) -> None:
    """An older release knows only the definition and its version."""
    api.job(task={"http": {"url": "https://example.org/", "json": {"b": 2, "a": 1}}})
    api.db.execute(
        "UPDATE jobs SET version = 2, definition = jsonb_set(definition, '{task,http,json}', '{\"new\": true}')"
    )
    assert (shown_body(api), claimed_body(api)) == ('{"new": true}', '{"new": true}')


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["workflow", "celery"])
def test_arguments_reach_the_worker_unchanged(api: Api, kind: str) -> None:
    api.job(task={kind: {"name": "shop.pay", "kwargs": {"zz": 1, "a": 2}}})
    for args in ([6.022e23, -0.0, json.loads(BODY)], [1], [True], [1.0]):
        assert api.http.patch("/jobs/name:nightly", json={"task": {kind: {"args": args}}}).status_code == 200
        task = claimed_task(api)[kind]
        assert (repr(task["args"]), list(task["kwargs"])) == (repr(args), ["zz", "a"])
