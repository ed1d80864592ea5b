"""Dead letters: permanently failed runs are redriven once each, and unreadable messages are listed."""

from __future__ import annotations

import itertools
from collections import Counter
from typing import Any

import psycopg
import pytest

from tests.support.platform import Platform
from tests.support.receiver import Receiver
from tests.support.table import publisher

ONCE = {"retryPolicy": {"maxAttempts": 1}}
RUNS = 250


def dead(platform: Platform, **query: Any) -> dict[str, Any]:
    answer = platform.client.get("/dead-letters", params=query)
    assert answer.status_code == 200, answer.text
    return dict(answer.json())


@pytest.mark.long
def test_hundreds_run_again_each_once(platform: Platform, receiver: Receiver) -> None:
    """The target refuses the first call of each run. With a wrong count nothing happens."""
    platform.create("flaky", f"{receiver.url}/status/404?times=1", **ONCE)
    platform.create("other", f"{receiver.url}/status/404", **ONCE)
    platform.node()
    platform.worker()
    runs = [platform.trigger("name:flaky") for _ in range(RUNS)]
    other = platform.trigger("name:other")
    platform.wait(lambda: dead(platform, limit=1)["count"] == RUNS + 1)
    first = dead(platform, job="flaky", limit=1000)
    again = dead(platform, job="flaky", limit=7, cursor=dead(platform, job="flaky", limit=7)["nextCursor"])
    assert {item["runId"] for item in first["items"]} == set(runs)
    assert [item["runId"] for item in again["items"]] == [item["runId"] for item in first["items"][7:14]]
    selection = {"filter": {"job": "flaky", "reason": ["http_status"]}}
    for wrong in (RUNS - 1, RUNS + 1):
        answer = platform.client.post("/dead-letters/redrive", json={**selection, "expect": wrong})
        assert (answer.status_code, answer.json()["code"]) == (409, "count_differs")
    assert dead(platform, limit=1)["count"] == RUNS + 1
    answer = platform.client.post("/dead-letters/redrive", json={**selection, "expect": RUNS})
    assert answer.json() == {"count": RUNS}
    succeeded = "SELECT count(*) FROM runs WHERE status = 'succeeded'"
    platform.wait(lambda: platform.database.execute(succeeded).fetchone() == (RUNS,))
    calls = Counter(request.key for request in receiver.requests())
    assert set(calls.values()) == {1, 2}
    assert {key for key, count in calls.items() if count == 2} == set(runs)
    run = platform.run(runs[0])
    assert (run["attempt"], run["redriven"], run["status"]) == (2, True, "succeeded")
    assert [attempt["attempt"] for attempt in run["attempts"]] == [1, 2]
    assert [item["runId"] for item in dead(platform)["items"]] == [other]
    answer = platform.client.post("/dead-letters/discard", json={"runIds": [other]})
    assert (answer.json(), dead(platform)["items"]) == ({"count": 1}, [])
    assert platform.run(other)["status"] == "failed"


@pytest.mark.slow
def test_redriven_run_gets_new_attempts_and_obeys_the_overlap_policy(
    platform: Platform, receiver: Receiver
) -> None:
    """Each redrive allows two attempts. Five runs are redriven together but execute one at a time."""
    policy = {"retryPolicy": {"maxAttempts": 2, "initial": "0s", "max": "0s"}, "concurrency": "queue"}
    platform.create("one", f"{receiver.url}/status/500?times=3", **policy)
    platform.node()
    platform.worker()
    runs = [platform.trigger("name:one") for _ in range(5)]
    platform.wait(lambda: dead(platform)["count"] == 5)
    answer = platform.client.post("/dead-letters/redrive", json={"runIds": runs})
    assert answer.json() == {"count": 5}
    ended = [platform.wait_for_end(run) for run in runs]
    assert {(run["status"], run["attempt"]) for run in ended} == {("succeeded", 4)}
    assert {tuple(attempt["attempt"] for attempt in run["attempts"]) for run in ended} == {(1, 2, 3, 4)}
    spans = sorted((run["startedAt"], run["finishedAt"]) for run in ended)
    assert [a for a, b in itertools.pairwise(spans) if a[1] > b[0]] == []


def test_unreadable_message_is_listed_and_resent(platform: Platform, rabbitmq_vhost: str) -> None:
    platform.node()
    worker = platform.worker()
    publish = publisher(rabbitmq_vhost)
    publish("run_nonsense")
    publish("run_other", "x")

    def found() -> list[dict[str, Any]]:
        return list(platform.client.get("/dead-messages").json()["items"])

    platform.wait(lambda: len(found()) == 2)
    (first,) = [message for message in found() if "run_nonsense" in message["text"]]
    assert (first["queue"], first["properties"]["headers"]["task"]) == ("tocsin.default", "tocsin.run.http")
    assert "does not name a run" in first["reason"]
    assert platform.client.get(f"/dead-messages/{first['messageId']}").json() == first
    answer = platform.client.post("/dead-messages/redrive", json={"messageIds": [first["messageId"]]})
    assert answer.json() == {"count": 1}
    worker.wait_for_line("message_rejected", skip=2)
    platform.wait(lambda: len(found()) == 2)  # redelivered, and still unreadable
    ids = [message["messageId"] for message in found()]
    assert first["messageId"] not in ids
    assert platform.client.post("/dead-messages/discard", json={"messageIds": ids}).json() == {"count": 2}
    answer = platform.client.post("/dead-messages/discard", json={"messageIds": ids})
    assert (answer.status_code, found()) == (404, [])


@pytest.mark.slow
def test_dead_letters_are_deleted_with_their_job(platform: Platform, receiver: Receiver) -> None:
    platform.create("gone", f"{receiver.url}/status/404", **ONCE)
    platform.node()
    platform.worker()
    platform.wait_for_end(platform.trigger("name:gone"))
    assert dead(platform)["count"] == 1
    platform.client.delete("/jobs/name:gone")
    assert dead(platform)["count"] == 0
    with psycopg.connect(platform.database_url.replace("+psycopg", "")) as conn:
        assert conn.execute("SELECT count(*) FROM dead_runs").fetchone() == (1,)
