"""Notices about several jobs, from the records that the scheduler writes."""

from __future__ import annotations

from tests.e2e.combined.deployment import MINUTE, START, Deployment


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
