"""A run that is redriven or backfilled keeps what its last attempt showed."""

from __future__ import annotations

from typing import Any

import pytest

from tests.e2e.combined.deployment import HOUR, START, Deployment
from tests.e2e.combined.driven_worker import change_results


@pytest.fixture(autouse=True)
def _attempts_raise(tocsin: Deployment, monkeypatch: pytest.MonkeyPatch) -> None:
    def raises(claim: Any) -> Any:
        failure = {"reason": "raised", "error": "KeyError: 1", "traceback": f"attempt {claim.lease.attempt}"}
        return failure | {"http_status": None}

    change_results(monkeypatch, raises)


def tracebacks(tocsin: Deployment) -> list[str | None]:
    run = tocsin.request("GET", f"/runs/{tocsin.run_id('sync', START)}")
    return [attempt.get("traceback") for attempt in run["attempts"]]


@pytest.mark.parametrize("how", ["redrive", "backfill"])
def test_traceback_of_each_attempt_is_kept(tocsin: Deployment, how: str) -> None:
    tocsin.job("sync", "0 0 * * *", "flaky")
    tocsin.at(START)
    tocsin.behaviour["sync"] = "fail"
    tocsin.at(START + 3 * HOUR)
    getattr(tocsin, how)("sync", START, **({"again": "failed"} if how == "backfill" else {}))
    tocsin.settle()
    assert tracebacks(tocsin) == ["attempt 1", "attempt 2", "attempt 3"]


def test_traceback_of_a_replaced_error_is_not_kept(tocsin: Deployment) -> None:
    tocsin.job("sync", "0 0 * * *", "fail")
    tocsin.at(START)
    tocsin.db.execute("UPDATE runs SET reason = 'lease_expired'")  # the reaper leaves the column `traceback`
    tocsin.redrive("sync", START)
    tocsin.settle()
    assert tracebacks(tocsin) == [None, "attempt 2"]
