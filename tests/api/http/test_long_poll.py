"""Long-polling requests return as soon as data is available, regardless of their own polling interval."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.support.api import Api
from tests.support.patience import eventually
from tocsin.clock import monotonic
from tocsin.store.shards import breaker
from tocsin.store.shards.wakeups import END_CHANNEL
from tocsin.store.workflows import waiting
from tocsin_api import dispatch

WAIT = 25  # seconds; much longer than a response takes


@pytest.fixture(autouse=True)
def _no_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dispatch, "POLL_SECONDS", 60.0)


def _start(api: Api, name: str) -> str:
    answer = api.http.post("/workflows", json={"workflow": "shop.pay", "id": name})
    assert answer.status_code == 201, answer.text
    return str(answer.json()["runId"])


def _waiting(api: Api, monkeypatch: pytest.MonkeyPatch, path: str, change: Any) -> dict[str, Any]:
    """Make the change while a request is waiting, and return the response."""
    begin, looks = monotonic(), []
    ready = waiting.ready

    async def look(conn: Any, awaited: Any) -> Any:
        ready_items = await ready(conn, awaited)
        if not looks:
            change()
        looks.append(ready_items)
        return ready_items

    monkeypatch.setattr(waiting, "ready", look)
    answer = api.http.get(path, params={"waitSec": WAIT})
    assert answer.status_code == 200, answer.text
    assert looks[0] == []
    assert monotonic() - begin < WAIT / 2
    return dict(answer.json())


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/workflows/order-7", "/runs/{run}"])
def test_long_poll_returns_when_the_run_ends(api: Api, monkeypatch: pytest.MonkeyPatch, path: str) -> None:
    run = _start(api, "order-7")
    end = "UPDATE runs SET status = 'succeeded', finished_at = clock_timestamp()"
    ended = _waiting(api, monkeypatch, path.format(run=run), lambda: api.db.execute(end))
    assert ended["status"] == "succeeded"


@pytest.mark.parametrize("kind", ["query", "update"])
def test_long_poll_returns_a_workflow_reply(api: Api, monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    _start(api, "order-7")
    accepted = api.http.post(f"/workflows/order-7/{kind}", json={"name": "status"})
    write = "UPDATE workflow_inbox SET answer = '{\"result\": 7}'"
    if kind == "update":
        write = """
            WITH taken AS (DELETE FROM workflow_inbox RETURNING *)
            INSERT INTO workflow_events (partition_id, job_id, scheduled_at, number, kind, at, data)
            SELECT partition_id, job_id, scheduled_at, 1, 'updated', at, jsonb_build_object('id', item, 'result', 7)
            FROM taken"""
    answer = _waiting(api, monkeypatch, accepted.headers["location"], lambda: api.db.execute(write))
    assert answer == {"come": True, "result": 7, "error": None}


@pytest.mark.slow
def test_many_wait_with_one_query(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(breaker, "SLOW", WAIT)  # on a busy machine, 16 new connections look like an outage
    names = [f"order-{n}" for n in range(40)]
    for name in names:
        _start(api, name)
    seen: list[int] = []
    ready = waiting.ready

    async def look(conn: Any, awaited: Any) -> Any:
        seen.append(len(awaited))
        if len(awaited) == len(names):
            api.db.execute("UPDATE runs SET status = 'succeeded', finished_at = clock_timestamp()")
        return await ready(conn, awaited)

    monkeypatch.setattr(waiting, "ready", look)
    with ThreadPoolExecutor(len(names)) as pool:
        answers = list(
            pool.map(lambda name: api.http.get(f"/workflows/{name}", params={"waitSec": WAIT}), names)
        )
    assert {answer.json()["status"] for answer in answers} == {"succeeded"}, [
        answer.text for answer in answers if answer.is_error
    ]
    assert len(names) in seen


def test_announcement_wakes_a_request_without_polling(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    async def finds_nothing(conn: Any, awaited: Any) -> list[Any]:
        return []

    monkeypatch.setattr(waiting, "ready", finds_nothing)
    run, begin = _start(api, "order-7"), monotonic()
    with ThreadPoolExecutor(1) as pool:
        request = pool.submit(api.http.get, f"/runs/{run}", params={"waitSec": WAIT})
        listeners = "SELECT 1 FROM pg_stat_activity WHERE query = %s AND state = 'idle' AND datname = current_database()"
        eventually(lambda: api.rows(listeners, f"LISTEN {END_CHANNEL}"))
        api.db.execute("UPDATE runs SET status = 'succeeded', finished_at = clock_timestamp()")
        api.db.execute("SELECT pg_notify(%s, %s)", (END_CHANNEL, f"run_other {run}"))
        assert request.result().json()["status"] == "succeeded"
    assert monotonic() - begin < WAIT / 2


def test_start_returns_the_live_run_when_the_time_is_up(api: Api) -> None:
    body = {"workflow": "shop.pay", "update": {"name": "look"}}
    response = api.http.post("/workflows", json=body, params={"waitSec": 0.05})
    assert (response.status_code, response.json()["status"]) == (201, "scheduled")
    assert response.json()["answerId"]
