"""Shared commits and announced ends with real processes."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import httpx
import pytest

from tests.support.patience import eventually
from tests.support.platform import Platform
from tests.support.receiver import Receiver
from tests.support.workflows import Shop
from tocsin.store.shards import connect
from tocsin.store.shards.wakeups import END_CHANNEL

pytestmark = pytest.mark.slow


COUNT = {"workflow": "workflows.shop.count", "args": [1]}
STARTS = 60


@pytest.mark.gate
@pytest.mark.ci_cases("batch-committed")
@pytest.mark.parametrize("point", ["batch-prepared", "batch-committed"])
def test_api_killed_in_a_batch_starts_each_workflow_once(
    platform: Platform, receiver: Receiver, point: str
) -> None:
    def start(client: httpx.Client, number: int) -> Any:
        with suppress(httpx.TransportError):
            response = client.post("/workflows", json=COUNT, headers={"Idempotency-Key": f"key-{number}"})
            return response.json()["runId"]

    doomed = platform.api_with(TOCSIN_CRASH_AT=f"{point}:3")
    with ThreadPoolExecutor(20) as pool:
        before = list(pool.map(lambda number: start(doomed, number), range(STARTS)))
    ((stored,),) = platform.database.execute("SELECT count(*) FROM runs").fetchall()
    assert None in before
    assert point == "batch-prepared" or stored > STARTS - before.count(None)
    after = [start(platform.client, number) for number in range(STARTS)]
    assert all(first in (None, second) for first, second in zip(before, after, strict=True))
    for table in ("jobs", "runs", "triggers", "audit_events"):
        assert platform.database.execute(f"SELECT count(*) FROM {table}".encode()).fetchall() == [(STARTS,)]
    Shop(platform, receiver).worker()
    platform.node()
    assert {platform.wait_for_end(run_id)["status"] for run_id in after} == {"succeeded"}


def test_workers_announce_ends_and_answers(platform: Platform, receiver: Receiver) -> None:
    Shop(platform, receiver).worker()
    platform.node()
    client, wait = platform.client, {"waitSec": 30}
    with connect(platform.database_url) as listener:
        listener.execute(f"LISTEN {END_CHANNEL}")
        ended = client.post("/workflows", json=COUNT, params=wait, headers={"Idempotency-Key": "key"})
        assert (ended.status_code, ended.json()) == (201, platform.run(ended.json()["runId"]))
        assert ended.json()["output"]["text"] == "1"
        again = client.post("/workflows", json=COUNT, params=wait, headers={"Idempotency-Key": "key"})
        assert again.content == ended.content

        called = client.post(f"/jobs/{platform.create('call', f'{receiver.url}/ok')}/runs", params=wait)
        assert (called.status_code, called.json()["status"]) == (202, "succeeded")

        run_id = client.post(
            "/workflows", json={"workflow": "workflows.shop.approval", "args": ["7"]}
        ).json()["runId"]
        update = client.post(
            f"/workflows/{run_id}/update", json={"name": "look", "args": ["Ada"]}, params=wait
        ).json()
        assert update["answer"] == {"come": True, "result": 1, "error": None}
        query = client.post(f"/workflows/{run_id}/query", json={"name": "stack"}, params=wait).json()
        assert query["answer"]["come"]

        expected = {ended.json()["runId"], called.json()["runId"]}
        expected |= {f"{run_id}/{message['answerId']}" for message in (update, query)}
        words: set[str] = set()

        def all_announced() -> bool:
            words.update(word for notice in listener.notifies(timeout=0) for word in notice.payload.split())
            return words == expected

        eventually(all_announced)
