"""Notices about several jobs, from the records that the scheduler writes."""

from __future__ import annotations

import pytest

from tests.e2e.combined.deployment import DAY, MINUTE, START, WORKFLOW, Deployment


def test_update_names_a_job_that_runs_again_after_a_missed_time(tocsin: Deployment) -> None:
    tocsin.channel("alerts")
    fields = {"notify": "alerts", "catchUp": {"mode": "none", "window": "1m"}}
    tocsin.job("payroll", "0 0 * * *", **fields)
    tocsin.job("sync", "5,9 0 * * *", **fields)
    tocsin.notify()
    for minute in (2, 7, 9, 11, 13):
        tocsin.at(START + minute * MINUTE)
        tocsin.notify()
    assert [(body["action"], body["jobs"]) for body in tocsin.messages] == [
        ("open", ["payroll"]),
        ("update", ["sync", "payroll"]),
    ]


@pytest.mark.slow
def test_notice_of_a_backfill_follows_the_repairs_of_its_workflows(tocsin: Deployment) -> None:
    tocsin.channel("alerts")
    notify = {"to": "alerts", "on": ["failure", "recovery"]}
    tocsin.job("report", "0 0,12 * * *", "fail", task=WORKFLOW, notify=notify)
    tocsin.notify()
    tocsin.backfill("report", START - DAY, START - DAY / 2)
    tocsin.settle()
    tocsin.notify()
    tocsin.request("POST", "/dead-letters/discard", {"runIds": [tocsin.run_id("report", START - DAY / 2)]})
    tocsin.repair("report", START - DAY)
    for behaviour in ("hang", "fail"):
        tocsin.behaviour["report"] = behaviour
        tocsin.settle()
        tocsin.clock.advance(10 * MINUTE)
        tocsin.notify()
        assert tocsin.open_causes() == {"backfill permanent flows.simulated"}


def test_deletion_of_a_channel_in_use_names_its_jobs(tocsin: Deployment) -> None:
    tocsin.channel("pager")
    tocsin.channel("chat")
    tocsin.job("watched", None, notify=["pager", "chat"])
    for response in (
        tocsin.on("pager", "GET", "/dependencies"),
        tocsin.request("POST", "/jobs/batch", {"action": "delete", "jobs": ["pager"]}),
        tocsin.request("POST", "/jobs/apply", {"remove": ["chat"]}),
    ):
        assert "messages about watched" in response["warnings"][0]["detail"]
