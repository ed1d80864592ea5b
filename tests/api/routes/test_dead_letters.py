"""Failed runs over HTTP."""

from __future__ import annotations

from tests.api.teams import listed
from tests.support.api import Api, problem
from tests.support.run_rows import run_of


def test_failed_runs_of_other_teams_are_not_listed_or_changed(api: Api, other: Api) -> None:
    own_id, _ = (team.job()["jobId"] for team in (api, other))
    run_of(api, "nightly", "failed", 5, "timeout")  # one for each team
    assert listed(api, "/dead-letters", "jobId") == [own_id]
    their_runs = listed(other, "/dead-letters", "runId")
    for action in ("redrive", "discard"):
        problem(api.http.post(f"/dead-letters/{action}", json={"runIds": their_runs}), 409, "count_differs")
    api.http.post("/dead-letters/discard", json={"filter": {}, "expect": 1})
    assert (listed(api, "/dead-letters", "runId"), listed(other, "/dead-letters", "runId")) == (
        [],
        their_runs,
    )
