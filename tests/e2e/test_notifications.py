"""Notifications on a real platform, by webhook and SMTP: one for each cause of failure, and one when it ends."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.mail import MailServer
from tests.support.platform import Platform
from tests.support.receiver import Receiver

pytestmark = pytest.mark.slow
JOBS, FAILURES = 200, 10_000


@pytest.mark.gate
@pytest.mark.long
def test_many_failures_are_one_message_and_delay_no_run(platform: Platform, receiver: Receiver) -> None:
    with MailServer() as mail:
        domains = {"TOCSIN_MAIL_DOMAINS": "example.com"}
        platform.client = platform.api_with(**domains)
        platform.node()
        # The lease is long enough for a busy machine: a lost worker would be another cause of failure.
        platform.worker(TOCSIN_SMTP_URL=mail.url, **domains)
        for name, target in (
            ("hook", {"webhook": f"{receiver.url}/ok?hook"}),
            ("mail", {"email": ["team@example.com"]}),
        ):
            answer = platform.client.post("/jobs", json={"name": name, "task": {"notice": target}})
            assert answer.status_code == 201, answer.text
        prompt = platform.create("prompt", f"{receiver.url}/ok", schedule={"every": "1s"}, tier="critical")
        broken = {
            "schedule": {"every": "1s"}, "retryPolicy": {"maxAttempts": 1}, "notify": {"to": ["hook", "mail"]},
            "task": {"http": {"url": f"{receiver.url}/status/500"}},
        }  # fmt: skip
        names = [f"broken-{n}" for n in range(JOBS)]
        body = {"jobs": [{"job": {"name": name, **broken}} for name in names]}
        assert platform.client.post("/jobs/apply", json=body).json()["created"] == JOBS

        def failures() -> int:
            return platform.database.execute("SELECT count(*) FROM dead_runs").fetchone()[0]  # type: ignore[index, no-any-return]

        def messages() -> list[dict[str, Any]]:
            return [request.json() for request in receiver.requests() if "hook" in request.path]

        counted = "SELECT coalesce(min(count), 0) FROM notices"
        platform.wait(lambda: platform.database.execute(counted).fetchone()[0] >= FAILURES)
        pause = {"action": "pause", "jobs": [f"name:{name}" for name in names]}
        assert platform.client.post("/jobs/batch", json=pause).json()["done"] == JOBS
        receiver.wait_for(lambda request: "hook" in request.path, count=2)
        opened, closed = messages()
        assert opened["cause"] == closed["cause"]
        assert (opened["action"], closed["action"], opened["key"]) == ("open", "close", closed["key"])
        assert closed["count"] >= FAILURES
        assert f"and {JOBS - 20} more" in closed["text"]
        letters = mail.wait_for(2)
        assert len(letters) == 2
        assert f"Failed: {JOBS} jobs (http_status 127.0.0.1" in letters[0]["Subject"]
        assert "Closed, job paused" in letters[1]["Subject"]
        platform.client.post(f"/jobs/{prompt}/pause", json={}).raise_for_status()
        late = sorted(run["latenessSec"] for run in platform.runs(prompt) if run["latenessSec"] is not None)
        print(
            f"{failures()} failures, 2 messages by webhook, 2 by mail; {len(late)} other runs started {late[-1]:.2f} s late at most"
        )
        assert late[-1] < 5, late
