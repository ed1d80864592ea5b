"""Notifications about dropped and blocked runs, and about output. None needs a service level."""

from __future__ import annotations

from typing import Any

import pytest

from beatshard.services.sweeper import Sweeper
from tests.e2e.combined.deployment import HOUR, MINUTE, SECOND, START, Deployment
from tests.e2e.combined.driven_worker import change_results
from tocsin.store.runs.output import Output


@pytest.fixture(autouse=True)
def _channel(tocsin: Deployment) -> None:
    tocsin.channel("alerts")


def titles(tocsin: Deployment) -> list[str]:
    tocsin.notify()
    return [body["title"] for body in tocsin.messages]


def test_run_that_finds_the_queue_full_is_notified(tocsin: Deployment) -> None:
    tocsin.job("thumbs", None, "hang", concurrency={"max": 1, "queueLimit": 1}, notify="alerts")
    for _ in range(4):
        tocsin.on("thumbs", "POST", "/runs")
    tocsin.settle()
    assert titles(tocsin) == ["Dropped from a full queue: thumbs (queue_full)"]
    assert (tocsin.messages[0]["count"], tocsin.messages[0]["error"]) == (2, "too many runs were waiting")


def test_skipped_runs_are_notified_once_the_earlier_run_hangs(tocsin: Deployment) -> None:
    tocsin.job("sync", "*/30 0-2 * * *", "hang", concurrency="skip", notify="alerts")
    tocsin.at(START)
    tocsin.at(START + 30 * MINUTE)
    assert titles(tocsin) == []
    tocsin.at(START + HOUR + SECOND)
    assert titles(tocsin) == ["Skipped for a run that hangs: sync (overlap)"]
    tocsin.behaviour["sync"] = "succeed"
    tocsin.settle()
    tocsin.at(START + 90 * MINUTE)
    assert titles(tocsin)[1:] == ["Closed, running again: sync (overlap)"]


def test_run_without_a_worker_is_notified_once(tocsin: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    tocsin.db.execute(
        "INSERT INTO workers (worker_id, tiers, queues, slots, expires_at)"
        " VALUES ('w-2', '{default}', '{tocsin.default.busy}', 1, 'infinity')"
    )
    for pool in ("busy", "away"):
        tocsin.job(f"on-{pool}", "0 0 * * *", pool=pool, notify="alerts")
    tocsin.at(START)
    monkeypatch.setattr(tocsin.loop, "republish", lambda *_, **__: None, raising=False)
    loop: Any = tocsin.loop
    sweeper = Sweeper([loop], tocsin.settings)
    for minutes in (4, 6, 20):
        tocsin.clock.set(START + minutes * MINUTE)
        sweeper._sweep(loop)
        assert titles(tocsin) == ["Waiting without a worker: on-away (no_worker away)"] * (minutes > 5)
    sweeper.close()
    tocsin.on("on-away", "PATCH", body={"pool": "default"})
    tocsin.at(START + 30 * MINUTE)
    assert titles(tocsin)[1:] == ["Closed, running again: on-away (no_worker away)"]


@pytest.mark.parametrize("lines", [1, 100], ids=["short", "stored separately"])
def test_output_is_sent_without_a_closing_message(
    tocsin: Deployment, monkeypatch: pytest.MonkeyPatch, lines: int
) -> None:
    outputs = ["", "\x1b[31mdisk full\x1b[0m\n  /var\n" * lines, "again"]

    def prints(claim: Any) -> Any:
        content = outputs[(claim.scheduled_at - START) // HOUR].encode()
        output = Output(content=content, content_type="text/plain", size=len(content), truncated=False)
        return {"output": output}

    change_results(monkeypatch, prints)
    tocsin.job("check", "0 * * * *", notify={"to": "alerts", "on": ["output", "recovery"]})
    tocsin.job("quiet", "0 * * * *", notify="alerts")
    tocsin.db.execute("UPDATE jobs SET task_kind = 'docker' WHERE name <> 'alerts'")  # needs no policy
    for hours in range(3):
        tocsin.at(START + hours * HOUR)
        tocsin.notify()
        tocsin.clock.advance(30 * SECOND)
        tocsin.notify()
    first, second = tocsin.messages
    assert first["text"].startswith(
        "Output: check\ncheck, scheduled for 2027-03-01 01:00:00 UTC:\ndisk full\n  /var\n"
    )
    assert (second["action"], second["text"].splitlines()[2]) == ("open", "again")
