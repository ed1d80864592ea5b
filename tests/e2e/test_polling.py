"""Targets that respond with 202 and are polled until their work is done, and progress reports from targets."""

from __future__ import annotations

from typing import Any

import pytest

from tests.e2e.test_callbacks import awaits_callback
from tests.support.patience import growing_limits
from tests.support.platform import Platform
from tests.support.receiver import Receiver


def waits(platform: Platform, run: str) -> bool:
    view = platform.run(run)
    return (view["status"], view["reason"]) == ("scheduled", "polling")


def create(platform: Platform, name: str, url: str, poll: dict[str, Any], **more: Any) -> str:
    task = {"http": {"url": url, "completion": "poll", "poll": {"interval": "1s", **poll}}}
    return platform.create(name, "", task=task, **more)


@pytest.mark.slow
def test_polling_continues_on_another_worker_until_the_work_is_done(
    shared_platform: Platform, receiver: Receiver
) -> None:
    """The worker that made the call is killed, and another one polls. The call is not repeated."""
    platform = shared_platform
    first = platform.worker()
    create(
        platform,
        "long",
        f"{receiver.url}/status/202",
        {"url": f"{receiver.url}/status/202?times=3&of={{{{runId}}}}"},
    )
    run = platform.trigger("name:long")
    platform.wait(lambda: waits(platform, run))
    first.kill()
    platform.worker()
    ended = platform.wait_for_end(run)
    assert (ended["status"], ended["attempt"], len(ended["attempts"])) == ("succeeded", 1, 1)
    calls = [(r.method, r.path.partition("&")[2]) for r in receiver.requests()]
    assert calls == [("POST", ""), *[("GET", f"of={run}")] * 4]


def test_polling_follows_the_location_header_and_reports_failure(
    shared_platform: Platform, receiver: Receiver
) -> None:
    platform = shared_platform
    platform.worker()
    create(
        platform,
        "gone",
        f"{receiver.url}/redirect?status=202&to=/status/410",
        {},
        retryPolicy={"maxAttempts": 1},
    )
    ended = platform.wait_for_end(platform.trigger("name:gone"))
    assert (ended["status"], ended["reason"], ended["httpStatus"]) == ("failed", "reported", 410)
    create(platform, "none", f"{receiver.url}/status/202", {})
    ended = platform.wait_for_end(platform.trigger("name:none"))
    assert (ended["reason"], "no Location header" in ended["error"]) == ("bad_task", True)


@pytest.mark.slow
def test_timeout_counts_from_the_call(shared_platform: Platform, receiver: Receiver) -> None:
    platform = shared_platform
    platform.worker()
    accepts, policy = f"{receiver.url}/status/202", {"maxAttempts": 2, "initial": "0s", "max": "0s"}
    for seconds in growing_limits(2):
        create(platform, f"slow-{seconds}", accepts, {"url": accepts}, timeoutSec=seconds, retryPolicy=policy)
        ended = platform.wait_for_end(platform.trigger(f"name:slow-{seconds}"))
        assert (ended["status"], ended["reason"], ended["attempt"]) == ("failed", "timeout", 2)
        calls = [r for r in receiver.requests() if r.method == "POST" and r.key == ended["runId"]]
        if len(calls) >= 2:
            break
    assert len(calls) == 2


@pytest.mark.slow
def test_limit_of_all_attempts_holds_for_targets_that_work_on(
    shared_platform: Platform, receiver: Receiver, env: dict[str, str]
) -> None:
    """Neither the timeout nor the next poll would end the runs within this test."""
    platform = shared_platform
    platform.worker(**env)
    long = {"timeout": "1h", "retryPolicy": {"total": "2s", "initial": "0s", "max": "0s"}}
    create(
        platform, "asked", f"{receiver.url}/status/202",
        {"url": f"{receiver.url}/status/202", "interval": "1h"}, **long,
    )  # fmt: skip
    task = {"http": {"url": f"{receiver.url}/status/202", "completion": "callback"}}
    platform.create("silent", "", task=task, **long)
    for name in ("asked", "silent"):
        ended = platform.wait_for_end(platform.trigger(f"name:{name}"))
        assert (ended["status"], ended["reason"], ended["attempt"]) == ("failed", "timeout", 1)
        # The timeout expires either between two polls or during the last one.
        assert "within the timeout" in ended["error"] or "exceeded its timeout" in ended["error"]


@pytest.mark.slow
def test_cancel_ends_the_questions(shared_platform: Platform, receiver: Receiver) -> None:
    platform = shared_platform
    platform.worker()
    create(platform, "slow", f"{receiver.url}/status/202", {"url": f"{receiver.url}/status/202"})
    run = platform.trigger("name:slow")
    platform.wait(lambda: waits(platform, run))
    assert platform.client.post(f"/runs/{run}/cancel").json()["status"] == "cancelled"


@pytest.fixture
def env(shared_platform: Platform) -> dict[str, str]:
    return {"TOCSIN_API_PUBLIC_URL": str(shared_platform.client.base_url)}


@pytest.mark.slow
def test_target_reports_progress_and_extends_its_deadline(
    shared_platform: Platform, receiver: Receiver, env: dict[str, str]
) -> None:
    platform = shared_platform
    platform.worker(**env)
    for name, policy in (("short", {}), ("long", {"total": "1h"})):
        task = {"http": {"url": f"{receiver.url}/status/202?{name}", "completion": "callback"}}
        platform.create(name, "", task=task, timeout="10m", retryPolicy={"maxAttempts": 1, **policy})
    runs = {name: platform.trigger(f"name:{name}") for name in ("short", "long")}
    requests = {request.path.partition("?")[2]: request for request in receiver.wait_for(count=2)}
    for run in runs.values():
        platform.wait(lambda run=run: awaits_callback(platform, run))

    def tell(name: str, **body: Any) -> int:
        headers = {"Tocsin-Callback-Token": requests[name].headers["tocsin-callback-token"]}
        answer = platform.client.post(f"/runs/{runs[name]}/progress", json=body, headers=headers)
        return answer.status_code

    def ends(name: str) -> Any:
        statement = "SELECT deadline_at, lease_expires_at, started_at FROM runs r JOIN jobs j USING (partition_id, job_id) WHERE name = %s"
        return platform.database.execute(statement, (name,)).fetchone()

    before = ends("long")
    assert tell("long", percent=40, note="counting", extend=True) == 204
    after = ends("long")
    assert after[0] == after[1] > before[0]
    view = platform.run(runs["long"])
    assert (view["progress"], view["progressNote"]) == (40, "counting")
    assert tell("short", percent=10) == 204
    assert tell("short", extend=True) == 409
    requests["short"] = requests["long"]
    assert tell("short", percent=11) == 403
    platform.database.execute(
        "UPDATE jobs SET definition = jsonb_set(definition, '{retryPolicy,totalSec}', '20') WHERE name = 'long'"
    )
    assert tell("long", extend=True) == 204
    deadline, _, started = ends("long")
    assert (deadline - started).total_seconds() == 20


@pytest.mark.slow
def test_worker_that_cannot_read_a_secret_leaves_the_poll_to_another(
    shared_platform: Platform, receiver: Receiver
) -> None:
    platform, key = shared_platform, {"TOCSIN_SECRET_KEY": "k" * 32}
    platform.api_with(**key).put("/secrets/word", json={"value": "open-sesame"}).raise_for_status()
    first = platform.worker(**key)
    poll = {"url": f"{receiver.url}/hold?word=${{secret:word}}"}
    run = platform.trigger(create(platform, "long", f"{receiver.url}/status/202", poll, timeout="1h"))
    receiver.wait_for(count=2)
    first.kill()
    without_key = platform.worker()
    platform.wait(lambda: "cannot read the secrets" in str(platform.run(run)["error"]))
    without_key.kill()
    platform.worker(**key)
    receiver.release()
    assert platform.wait_for_end(run)["status"] == "succeeded"
    assert len(receiver.requests(lambda request: request.method == "POST")) == 1
