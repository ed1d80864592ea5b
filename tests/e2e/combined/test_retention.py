"""A job that is rarer than the retention keeps its last run."""

from __future__ import annotations

from tests.e2e.combined.deployment import DAY, START, Deployment


def test_yearly_job_keeps_its_last_run_and_its_failure(tocsin: Deployment) -> None:
    tocsin.job("yearly", "0 0 1 3 *", behaviour="fail")
    tocsin.job("deleted", "0 0 1 3 *")
    tocsin.at(START)
    tocsin.on("deleted", "DELETE")
    (failure,) = tocsin.http.get("/dead-letters").json()["items"]
    tocsin.at(START + 40 * DAY)
    tocsin.retain()
    assert tocsin.http.get("/jobs").json()["items"][0]["lastRun"]["runId"] == failure["runId"]
    assert tocsin.http.get("/dead-letters").json()["items"] == [failure]
    assert tocsin.db.execute("SELECT count(*) FROM runs").fetchall() == [(1,)]

    tocsin.behaviour["yearly"] = "succeed"
    tocsin.at(START.replace(year=START.year + 1))
    tocsin.retain()
    assert tocsin.db.execute("SELECT status FROM runs").fetchall() == [("succeeded",)]
    assert tocsin.http.get("/dead-letters").json()["items"] == []
