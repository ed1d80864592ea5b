"""Job secrets: runs use them without leaking them, also while the secrets and their key are rotated."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from tests.e2e.test_callbacks import awaits_callback, call_back
from tests.support.flower import flower_on
from tests.support.flower import found as rows_of_flower
from tests.support.leaks import Messages, rows, traces
from tests.support.platform import Platform
from tests.support.rabbitmq import RabbitNode
from tests.support.receiver import Receiver

VALUE = 'k9&"x/+%7Qz<w>T$2-Vb'
OLD, NEW = "o" * 32, "n" * 32
ONCE = {"retryPolicy": {"maxAttempts": 1}}


@pytest.fixture
def platform(database_url: str, rabbitmq_vhost: str) -> Iterator[Platform]:
    """Start a platform whose API and workers know both keys; the old one is in use."""
    with Platform(database_url, rabbitmq_vhost, TOCSIN_SECRET_KEY=f"{OLD},{NEW}") as made:
        yield made


def put(platform: Platform, name: str, value: str = VALUE) -> None:
    assert platform.client.put(f"/secrets/{name}", json={"value": value}).status_code == 200


@pytest.mark.slow
def test_value_reaches_its_target_and_stays_nowhere_else(
    platform: Platform, rabbitmq_node: RabbitNode, rabbitmq_vhost: str, receiver: Receiver, tmp_path: Path
) -> None:
    """Targets echo the whole request in many encodings: in a success, in a failure, and in a callback."""
    messages = Messages(rabbitmq_node, rabbitmq_vhost)
    put(platform, "key")
    processes = [
        platform.node(),
        platform.worker(TOCSIN_API_PUBLIC_URL=str(platform.client.base_url)),
    ]
    sent = {"headers": {"X-Key": "Bearer ${secret:key}"}, "json": {"key": ["${secret:key}"]}}
    echo = f"{receiver.url}/echo/${{secret:key}}?key=${{secret:key}}"
    tasks: dict[str, dict[str, Any]] = {
        "good": {"url": echo.replace("/echo/", "/echo?path="), **sent},
        "bad": {"url": f"{receiver.url}/echo?status=500&key=${{secret:key}}", **sent},
        "later": {"url": f"{receiver.url}/status/202", "completion": "callback", **sent},
    }
    with flower_on(rabbitmq_vhost, tmp_path) as flower:
        runs = {}
        for name, task in tasks.items():
            platform.create(name, "", task={"http": task}, **ONCE)
            runs[name] = platform.trigger(f"name:{name}")
        (request,) = receiver.wait_for(lambda request: request.path == "/status/202")
        assert request.headers["x-key"] == f"Bearer {VALUE}"
        assert request.json() == {"key": [VALUE]}
        callback_body = {
            "status": "failed",
            "error": f"{VALUE} is wrong",
            "output": {"sent": VALUE},
            "retry": False,
        }
        assert call_back(request, callback_body).status_code == 204
        ended = {name: platform.wait_for_end(run) for name, run in runs.items()}
        assert {name: run["status"] for name, run in ended.items()} == {
            "good": "succeeded",
            "bad": "failed",
            "later": "failed",
        }
        assert ended["later"]["error"] == "*** is wrong"
        assert ended["later"]["output"]["text"] == '{"sent":"***"}'
        for name in ("good", "bad"):
            assert "Bearer ***" in ended[name]["output"]["text"]
        pages = [flower.get(f"/task/{run}").text for run in runs.values()] + [str(rows_of_flower(flower, ""))]
    answers = [
        platform.client.get(path).text
        for path in ("/secrets", "/jobs", *(f"/runs/{run}" for run in runs.values()), "/jobs/name:good/runs")
    ]
    places = {
        **{f"table {name}": text for name, text in rows(platform.database).items()},
        **{f"answer {number}": text for number, text in enumerate(answers)},
        **{f"page {number}": text for number, text in enumerate(pages)},
        **{f"log {process.text()[:20]}": process.text() for process in (*processes, platform.api)},
        **{f"message {number}": text for number, text in enumerate(messages.texts())},
    }
    messages.close()
    assert len(places["table secrets"]) > 100
    assert sum(runs["good"] in text for name, text in places.items() if name.startswith("message")) >= 3
    assert {name: encodings for name, text in places.items() if (encodings := traces(VALUE, text))} == {}


@pytest.mark.gate
@pytest.mark.long
def test_sent_secret_stays_masked_after_the_secret_changes(platform: Platform, receiver: Receiver) -> None:
    """The callback, or the response to another worker's poll, arrives after a new value, a deletion or an edit."""
    platform.node()
    first = platform.worker(TOCSIN_API_PUBLIC_URL=str(platform.client.base_url))
    task: dict[str, Any] = {"url": f"{receiver.url}/status/202", "completion": "callback"}
    runs = {}
    for name in ("changed", "deleted", "edited", "asked"):
        put(platform, name)
        more = {"headers": {"X-Key": f"${{secret:{name}}}"}}
        if name == "asked":
            echo_url = f"{receiver.url}/echo?of={{{{runId}}}}&said="
            more |= {
                "completion": "poll",
                "poll": {"url": echo_url + quote(VALUE, safe=""), "interval": "2s"},
            }
        platform.create(name, "", task={"http": {**task, **more}}, **ONCE)
        runs[name] = platform.trigger(f"name:{name}")
    requests = {request.headers["tocsin-job"]: request for request in receiver.wait_for(count=4)}
    for name in ("changed", "deleted", "edited"):
        platform.wait(lambda name=name: awaits_callback(platform, runs[name]))
    platform.wait(lambda: platform.run(runs["asked"])["reason"] == "polling")
    first.terminate()
    for name in ("changed", "asked"):
        put(platform, name, "another value")
    assert platform.client.delete("/secrets/deleted?force=true").status_code == 204
    plain = {"task": {"http": {"headers": None}}}
    assert platform.client.patch("/jobs/name:edited", json=plain).status_code == 200
    platform.worker()
    for name in ("changed", "deleted", "edited"):
        callback_body = {"status": "succeeded", "output": f"{VALUE} it was", "error": VALUE}
        assert call_back(requests[name], callback_body).status_code == 204
        ended = platform.run(runs[name])
        assert (ended["output"]["text"], ended["error"]) == ("*** it was", "***")
    ended = platform.wait_for_end(runs["asked"])
    assert (ended["status"], "***" in ended["output"]["text"]) == ("succeeded", True)
    assert traces(VALUE, ended["output"]["text"]) == []
    left = "SELECT count(*) FROM runs WHERE sent_secrets IS NOT NULL"
    assert _one(platform, left) == 0


@pytest.mark.slow
def test_worker_without_the_key_leaves_the_run_to_others(platform: Platform, receiver: Receiver) -> None:
    put(platform, "key")
    platform.create("job", f"{receiver.url}/ok?key=${{secret:key}}", **ONCE)
    platform.node()
    platform.worker(TOCSIN_SECRET_KEY="")
    run_id = platform.trigger("name:job")
    platform.wait(lambda: "has no key" in (platform.run(run_id)["error"] or ""))
    platform.worker()
    assert platform.wait_for_end(run_id)["status"] == "succeeded"


@pytest.mark.slow
def test_missing_secret_ends_the_attempt_with_its_name(platform: Platform, receiver: Receiver) -> None:
    put(platform, "key")
    platform.create("job", f"{receiver.url}/ok?key=${{secret:key}}", **ONCE)
    platform.node()
    platform.worker()
    assert platform.client.delete("/secrets/key?force=true").status_code == 204
    run = platform.wait_for_end(platform.trigger("name:job"))
    assert (run["reason"], "'key'" in run["error"]) == ("secret", True)
    assert receiver.requests() == []


RUNS, SECRETS = 300, 100


@pytest.mark.long
def test_operator_s_key_changes_while_hundreds_of_runs_use_the_secrets(
    platform: Platform, receiver: Receiver
) -> None:
    """The key alternates until the runs end, so that every phase of a rotation overlaps with reading a secret."""
    for number in range(SECRETS):
        put(platform, f"s{number}", f"value of {number:08}")
    new_first = platform.api_with(TOCSIN_SECRET_KEY=f"{NEW},{OLD}")
    for number in range(SECRETS):
        platform.create(f"job{number}", f"{receiver.url}/ok", task={"http": {
            "url": f"{receiver.url}/ok", "headers": {"X-Key": f"${{secret:s{number}}}"},
        }}, **ONCE)  # fmt: skip
    platform.node()
    platform.worker()
    changes, done = [], threading.Event()

    def change() -> None:
        while not done.is_set():
            answers = [client.post("/secrets/rotate") for client in (new_first, platform.client)]
            changes.extend(answer.json()["rewrapped"] for answer in answers)

    changing = threading.Thread(target=change)
    changing.start()
    try:
        runs = [platform.trigger(f"name:job{number % SECRETS}") for number in range(RUNS)]
        count = "SELECT count(*) FROM runs WHERE status = 'succeeded'"
        platform.wait(lambda: _one(platform, count) == RUNS or _one(platform, _FAILED))
    finally:
        done.set()
        changing.join()
    assert (_one(platform, _FAILED), _one(platform, count), len(set(runs))) == (0, RUNS, RUNS)
    assert changes[0] == SECRETS
    assert sum(changes) >= 2 * SECRETS
    assert {r.headers["x-key"] for r in receiver.requests()} == {f"value of {n:08}" for n in range(SECRETS)}


_FAILED = "SELECT count(*) FROM runs WHERE status = 'failed'"


def _one(platform: Platform, statement: str) -> int:
    row = platform.database.execute(statement.encode()).fetchone()
    assert row is not None
    return int(row[0])
