"""Targets that respond with 202 and call back later, possibly after the worker has exited."""

from __future__ import annotations

from typing import Any

import httpx
import pytest

from tests.support.patience import growing_limits
from tests.support.platform import Platform
from tests.support.receiver import Received, Receiver


def job(receiver: Receiver, **more: Any) -> dict[str, Any]:
    return {"task": {"http": {"url": f"{receiver.url}/status/202", "completion": "callback", **more}}}


def call_back(request: Received, body: dict[str, Any]) -> httpx.Response:
    """Send the callback as a target does, using only the headers of the call."""
    token = {"Tocsin-Callback-Token": request.headers["tocsin-callback-token"]}
    return httpx.post(request.headers["tocsin-callback-url"], json=body, headers=token)


def awaits_callback(platform: Platform, run: str) -> bool:
    view = platform.run(run)
    return view["status"] == "running" and view["attempts"][-1]["worker"].startswith("callback:")


@pytest.fixture
def env(shared_platform: Platform) -> dict[str, str]:
    return {"TOCSIN_API_PUBLIC_URL": str(shared_platform.client.base_url)}


@pytest.mark.slow
def test_run_outlives_its_worker_and_ends_by_its_callback(
    shared_platform: Platform, receiver: Receiver, env: dict[str, str]
) -> None:
    """Runs awaiting a callback do not occupy the worker's only slot. The worker is killed while they wait."""
    platform = shared_platform
    worker = platform.worker(TOCSIN_WORKER_SLOTS="1", **env)
    platform.create("later", "http://unused.example/", **job(receiver))
    runs = [platform.trigger("name:later") for _ in range(3)]
    requests = receiver.wait_for(count=3)
    for run in runs:
        platform.wait(lambda run=run: awaits_callback(platform, run))
    worker.kill()
    platform.leases.expire(worker)
    outlasting = "SELECT count(*) FROM runs WHERE status = 'running' AND lease_expires_at = deadline_at"
    assert platform.database.execute(outlasting).fetchone() == (3,)
    assert len(receiver.requests()) == 3
    bodies = [{"status": "succeeded", "output": "fine"}, {"status": "failed", "retry": False}, None]
    by_run = {request.key: request for request in requests}
    for run, body in zip(runs, bodies, strict=True):
        if body is not None:
            assert call_back(by_run[run], body).status_code == 204
            assert call_back(by_run[run], body).status_code == 403
    ended = [platform.run(run) for run in runs]
    assert [(run["status"], run["attempt"]) for run in ended] == [
        ("succeeded", 1),
        ("failed", 1),
        ("running", 1),
    ]
    assert ended[0]["output"]["text"] == "fine"
    assert platform.client.post(f"/runs/{runs[2]}/cancel").json()["status"] == "cancelled"
    assert call_back(by_run[runs[2]], {"status": "succeeded"}).status_code == 403


def test_silence_is_a_timeout_and_another_attempt_with_another_token(
    shared_platform: Platform, receiver: Receiver, env: dict[str, str]
) -> None:
    platform = shared_platform
    platform.worker(**env)
    for seconds in growing_limits():
        fields = {**job(receiver), "timeoutSec": seconds, "retryPolicy": {"maxAttempts": 2}}
        run = platform.trigger(platform.create(f"silent-{seconds}", "http://unused.example/", **fields))
        view = platform.wait_for_end(run)
        if all("did not call back" in attempt["error"] for attempt in view["attempts"]):
            break
    first, second = receiver.requests(lambda request: request.key == run)
    assert [request.headers["tocsin-attempt"] for request in (first, second)] == ["1", "2"]
    assert first.headers["tocsin-callback-token"] != second.headers["tocsin-callback-token"]
    assert call_back(first, {"status": "succeeded"}).status_code == 403
    assert (view["status"], view["reason"], len(view["attempts"])) == ("failed", "timeout", 2)
    assert "did not call back" in view["error"]


@pytest.mark.slow
def test_response_other_than_202_ends_the_run(
    shared_platform: Platform, receiver: Receiver, env: dict[str, str]
) -> None:
    platform = shared_platform
    platform.worker(**env)
    platform.create("now", "http://unused.example/", **job(receiver, url=f"{receiver.url}/ok"))
    assert platform.wait_for_end(platform.trigger("name:now"))["status"] == "succeeded"
    # Unless the job enables callbacks, 202 is an ordinary response and no token is sent.
    platform.create("plain", f"{receiver.url}/status/202")
    assert platform.wait_for_end(platform.trigger("name:plain"))["status"] == "succeeded"
    assert "tocsin-callback-token" not in receiver.requests()[-1].headers
