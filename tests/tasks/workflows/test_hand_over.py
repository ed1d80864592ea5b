"""Everything that waits for a workflow reaches the run that continues it, after each kind of reset."""

from __future__ import annotations

import pytest

pytestmark = pytest.mark.slow

APP = {"TOCSIN_WORKFLOWS": "workflows.successors"}
# The paths of the recipient and of the workflow that is reset, and the options of the child.
KINDS = {
    "alone": ("alone", "alone", None),
    "child": ("with-child%2Fpart", "with-child", {"id": "part"}),
    "child with an ID of the team": ("linked", "with-link", {"workflow_id": "linked"}),
}


def run_of(incidents, path):
    return incidents.platform.client.get(f"/workflows/{path}").json().get("runId")


def start(incidents, path, root, options):
    """Start a recipient in the pool `late`, and return its run."""
    if options is None:
        incidents.post("", workflow="workflows.successors.recipient", id=root, pool="late")
    else:
        incidents.post("", workflow="workflows.successors.parent", id=root, args=[options | {"pool": "late"}])
    return incidents.platform.wait(lambda: run_of(incidents, path))


def send_all(incidents, path):
    for action, body in (
        ("signal", {"name": "note", "args": ["signal"]}),
        ("update", {"name": "book", "args": ["update"]}),
        ("signal", {"name": "note", "args": ["last signal"]}),
        ("cancel", {}),
    ):
        assert "code" not in incidents.post(f"/{path}/{action}", **body)


def inbox(incidents, run_id):
    messages = incidents.platform.client.get(f"/workflows/{run_id}/description").json()["messages"]
    return [message["name"] for message in messages if message["state"] == "unread"]


@pytest.mark.gate
@pytest.mark.ci_cases("begun")
@pytest.mark.parametrize("has_begun", [True, False], ids=["begun", "not begun"])
def test_messages_and_a_cancellation_survive_two_repairs(incidents, has_begun):
    incidents.worker(**APP)
    kinds = [
        kind for name, kind in KINDS.items() if has_begun or name != "alone"
    ]  # that has no history to reset
    runs = [start(incidents, *kind) for kind in kinds]
    if has_begun:
        worker = incidents.worker(**APP, TOCSIN_POOLS="late")
        for run_id in runs:
            incidents.wait_for(run_id)
        worker.stop()
    for path, root, _ in kinds:
        send_all(incidents, path)
        for _ in range(2):
            old = run_of(incidents, path)
            assert "code" not in incidents.post(f"/{root}/reset")
            incidents.platform.wait(lambda path=path, old=old: run_of(incidents, path) != old)
        assert inbox(incidents, run_of(incidents, path)) == ["note", "book", "note"]
    incidents.worker(**APP, TOCSIN_POOLS="late")
    for path, _, _ in kinds:
        outcome = incidents.outcome(run_of(incidents, path))
        assert outcome == (
            ["signal", "update", "last signal", "cancel"] if has_begun else "cancelled on request"
        )


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize(
    "is_repaired_first", [False, True], ids=["directly", "after a repair that has not begun"]
)
def test_messages_and_a_cancellation_survive_a_reset_to_an_event(incidents, is_repaired_first):
    worker = incidents.worker(**APP, TOCSIN_POOLS="late")
    incidents.wait_for(start(incidents, *KINDS["alone"]))
    for count, text in enumerate(("first", "second"), start=1):
        incidents.post("/alone/signal", name="note", args=[text])
        incidents.platform.wait(
            lambda count=count: incidents.count("kind = 'signal'", "workflow_events") == count
        )
    worker.stop()
    send_all(incidents, "alone")
    if is_repaired_first:
        incidents.post("/alone/reset")
    run_id = incidents.post("/alone/reset", event=3)["runId"]
    incidents.worker(**APP, TOCSIN_POOLS="late")
    assert incidents.outcome(run_id) == ["first", "second", "signal", "update", "last signal", "cancel"]
