"""A repeated run has its own arguments, also after its ID was started with others."""

from __future__ import annotations

import pytest

from tests.support.workflows import Incidents
from tocsin.workflows.codec import Values
from workflows.incidents import codec

pytestmark = pytest.mark.slow


def retry(incidents: Incidents, run: str) -> dict:
    return incidents.platform.client.post(f"/runs/{run}/retry").json()


def greeting(incidents: Incidents, run: str):
    incidents.post(f"/{run}/signal", name="proceed")
    return Values(codec).open(incidents.outcome(run))


@pytest.mark.gate
@pytest.mark.ci_cases("False")
@pytest.mark.parametrize("has_codec", [False, True])
def test_retries_repeat_their_own_starts(incidents: Incidents, has_codec: bool) -> None:
    incidents.worker(**({"TOCSIN_WORKFLOW_CODEC": "workflows.incidents:codec"} if has_codec else {}))
    runs = {}
    for name in ("Ada", "Bob", "Eve"):
        runs[name] = incidents.start("greet", {"name": name}, context={"of": name})
        assert greeting(incidents, runs[name]) == f"hello {name}"
    for name in ("Ada", "Eve", "Bob", "Ada", "Eve"):
        runs[name] = retry(incidents, runs[name])["runId"]
        assert greeting(incidents, runs[name]) == f"hello {name}"
        history = incidents.platform.client.get(f"/workflows/{runs[name]}/history").json()["items"]
        assert history[0]["data"]["context"] == {"of": name}


def test_retry_of_a_reset_repeats_the_first_start(incidents: Incidents) -> None:
    incidents.worker()
    incidents.wait_for(first := incidents.start("greet", {"name": "Ada"}))
    greeting(incidents, incidents.start("greet", {"name": "Bob"}, ifRunning="terminate"))
    repaired = incidents.post(f"/{first}/reset")["runId"]
    assert greeting(incidents, repaired) == "hello Ada"
    assert greeting(incidents, retry(incidents, repaired)["runId"]) == "hello Ada"


def test_run_without_a_history_keeps_its_arguments(incidents: Incidents) -> None:
    first = incidents.start("greet", {"name": "Ada"}, delaySec=3600)
    incidents.worker()
    greeting(incidents, incidents.start("greet", {"name": "Bob"}, ifRunning="terminate"))
    assert greeting(incidents, retry(incidents, first)["runId"]) == "hello Ada"


def test_run_without_its_first_chapter_keeps_its_arguments(incidents: Incidents) -> None:
    incidents.worker()
    first = incidents.start("counter", 10)
    assert [incidents.answer(first, "update", "add") for _ in range(4)] == [11, 12, 13, 14]
    incidents.wait_for(first)
    assert not incidents.count("number = 1", "workflow_events")
    incidents.start("counter", 20, ifRunning="terminate", delaySec=3600)
    incidents.post("/counter/terminate")
    assert incidents.answer(retry(incidents, first)["runId"], "update", "add") == 11
