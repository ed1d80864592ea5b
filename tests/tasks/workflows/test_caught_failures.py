"""Repairs of workflows that have caught the errors of their calls."""

from __future__ import annotations

import re

import pytest

from tests.support.command_line import tocsin
from tests.support.patience import PATIENCE
from tocsin import Client

SHAPES = (
    "parallel", "loop", "one-attempt", "returned", "uncaught-child", "failed-child", "succeeded-child", "failed-linked",
    "succeeded-linked",
)  # fmt: skip
ALL_TABLES = ["customers", "orders", "products", "report"]


def failed_pipeline(incidents, tag, shape):
    run_id = incidents.post("", workflow="workflows.pipelines.pipeline", id=tag, args=[tag, shape])["runId"]
    assert incidents.platform.wait_for_end(run_id)["status"] == "failed"
    incidents.ledger(tag).fix()


@pytest.mark.slow
@pytest.mark.gate
@pytest.mark.ci_cases("after a plain repair")
@pytest.mark.parametrize("has_tried", [False, True], ids=["first", "after a plain repair"])
@pytest.mark.layouts("command", "embedded")  # activities must not be passed on
def test_only_the_failed_calls_are_repeated_on_request(sharded_incidents, has_tried):
    incidents = sharded_incidents
    incidents.worker(TOCSIN_WORKFLOWS="workflows.pipelines")
    with Client(str(incidents.platform.client.base_url)) as client:
        for shape in SHAPES:
            failed_pipeline(incidents, tag := f"{shape}-{has_tried}", shape)
            if has_tried:
                with pytest.warns(UserWarning, match="repeats no call.*pipelines.load"):
                    plain = client.workflow(tag).reset()
                assert (plain.repeated_calls, plain.wait(PATIENCE).status) == ([], "failed"), shape
            run = client.workflow(tag).reset(repeat_failed=True)
            children = ["workflows.pipelines.stage"] if shape.endswith(("child", "linked")) else []
            listed = [
                (calls.count, calls.children) for calls in run.repeated_calls if calls.name.endswith("load")
            ]
            assert (listed, run.wait(PATIENCE).error) == ([(1, children)], None), shape
            assert sorted(incidents.ledger(tag).lines()) == ALL_TABLES, shape
            assert len(incidents.ledger(f"{tag}-connections").lines()) == 2, shape


def test_reset_names_the_command_that_repeats_the_failed_calls(incidents):
    incidents.worker(TOCSIN_WORKFLOWS="workflows.pipelines")
    env = {"TOCSIN_API_URL": str(incidents.platform.client.base_url)}
    for shape in ("loop", "own-bug"):
        failed_pipeline(incidents, shape, shape)
    code, run_id, _ = tocsin("workflow", "reset", "own-bug", **env)
    assert (code, incidents.outcome(run_id.strip())) == (0, "loaded")
    assert "orders" not in incidents.ledger("own-bug").lines()

    code, run_id, messages = tocsin("workflow", "reset", "loop", **env)
    assert "workflows.pipelines.load: PermanentError: the warehouse is unreachable" in messages
    assert code == ("has failed again" in messages)  # on a busy machine, the command does not see the end
    assert "incomplete" in incidents.outcome(run_id.strip())
    code, run_id, messages = tocsin(*re.search("run: tocsin (.*)", messages)[1].split(), **env)
    announcement, _, report = messages.partition("reset loop\n")
    assert announcement.endswith("random numbers:\n  workflows.pipelines.load (2 calls)\n")
    assert (code, report.splitlines()[0]) == (0, "repeats workflows.pipelines.load")
    assert incidents.outcome(run_id.strip()) == "loaded"


@pytest.mark.gate
@pytest.mark.long
def test_retry_of_many_failures_warns_of_the_calls_that_it_keeps(incidents):
    incidents.worker(TOCSIN_WORKFLOWS="workflows.pipelines")
    env = {"TOCSIN_API_URL": str(incidents.platform.client.base_url)}
    failed_pipeline(incidents, "many", "loop")
    _, _, messages = tocsin("failure", "retry", "--expect", "1", **env)
    assert "workflows.pipelines.load: PermanentError: the warehouse is unreachable" in messages
    incidents.platform.wait_for_end(incidents.platform.client.get("/workflows/many").json()["runId"])
    (failed,) = tocsin("failure", "list", "-o", "name", **env)[1].split()
    _, run_id, _ = tocsin("workflow", "reset", "--repeat-failed", failed, **env)
    assert incidents.outcome(run_id.strip()) == "loaded"
