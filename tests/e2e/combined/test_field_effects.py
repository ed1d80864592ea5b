"""Each field of `concurrency` and `catchUp` changes the calls of a target, or gets a refusal or a warning."""

from __future__ import annotations

from typing import Any

import pytest

from tests.e2e.combined.deployment import HOUR, MINUTE, START, Deployment
from tests.guards.job_fields import VALUES, base_job, change_of
from tests.guards.test_job_fields import canonical, is_reported
from tocsin.model.merge import merge
from tocsin.model.status import Overlap

HOURLY = "0 * * * *"
NEIGHBOURS = [
    {},
    *({"concurrency": {"overlap": overlap.value}} for overlap in Overlap),
    {"concurrency": {"key": "own"}},
    {"concurrency": {"perMinute": 2}},
    {"catchUp": {"mode": "all"}},
]


def calls_of(tocsin: Deployment, job: dict[str, Any]) -> list[Any]:
    """Return the calls after each step of a slow target, a burst of manual runs, and an outage."""
    tocsin.reset()
    tocsin.job("holder", None, "hang", concurrency={"key": "shared", "max": 9})
    tocsin.on("holder", "POST", "/runs", {})
    tocsin.settle()
    tocsin.job(behaviour="hang", **job)
    steps = []
    for hours in (0, 1, 2, 2.2, 2.5, 6.5):
        tocsin.behaviour["a"] = "hang" if hours <= 2 else "succeed"
        tocsin.clock.set(START + hours * HOUR)
        if hours == 2.5:
            tocsin.on("holder", "POST", "/runs", {})
            tocsin.settle()
            for minutes in (1, 2):
                tocsin.on("a", "POST", "/runs", {"nominalTime": (START + minutes * MINUTE).isoformat()})
        tocsin.settle()
        steps.append(
            ([call.scheduled_at for call in tocsin.calls if call.job_name == "a"], tocsin.statuses("a"))
        )
    return steps


@pytest.mark.gate
@pytest.mark.ci_cases("{}")
@pytest.mark.slow
@pytest.mark.parametrize("neighbour", NEIGHBOURS, ids=str)
def test_field_changes_the_calls_or_is_reported(tocsin: Deployment, neighbour: Any) -> None:
    base = base_job("") | neighbour
    calls = calls_of(tocsin, base)
    assert calls_of(tocsin, base) == calls
    jobs = {
        field: merge(base, change_of(field))
        for field in VALUES
        if field.startswith(("concurrency.", "catchUp."))
    }
    accepted = [
        field for field, job in jobs.items() if not is_reported(job) and canonical(job) != canonical(base)
    ]
    assert [field for field in accepted if calls_of(tocsin, jobs[field]) == calls] == []


@pytest.mark.parametrize("most", [1, 2])
def test_max_holds_when_a_rate_is_added(tocsin: Deployment, most: int) -> None:
    tocsin.job("a", HOURLY, "hang", concurrency={"max": most})
    for hour in range(2 * most):
        tocsin.at(START + hour * HOUR)
    tocsin.on("a", "PATCH", body={"concurrency": {"perMinute": 30}})
    tocsin.settle()
    assert tocsin.statuses("a") == ["running"] * most + ["waiting"] * most
    tocsin.behaviour["a"] = "succeed"
    tocsin.settle()
    assert tocsin.statuses("a") == ["succeeded"] * 2 * most
    assert len(tocsin.calls) == 2 * most


def test_responses_have_the_warnings(tocsin: Deployment) -> None:
    fields: Any = {"catchUp": "all", "concurrency": "queue_one"}
    for response in (
        tocsin.job("a", HOURLY, **fields),
        tocsin.on("a", "GET"),
        tocsin.apply(base_job("") | fields),
    ):
        assert [warning["code"] for warning in response["warnings"]] == ["drops_runs"]
