"""One suite of behaviour, for the test environment and for an installation with two shards."""

from __future__ import annotations

import pytest

from tests.support.families import Families
from tests.support.patience import PATIENCE, eventually
from tocsin.client import RefusedError, WorkflowFailedError
from workflows import families as code


@pytest.fixture(params=["environment", pytest.param("installation", marks=pytest.mark.slow)])
def world(request) -> Families:
    return request.getfixturevalue(f"families_in_{request.param}")


@pytest.fixture(params=["id", "workflow_id"])
def naming(request, world: Families) -> tuple[dict, str]:
    """Return the options that name a child of the workflow `world.tag`, and the ID that it gets."""
    if request.param == "id":
        return {"id": "node:7"}, f"{world.tag}/node:7"
    return {"workflow_id": world.remote_id}, world.remote_id


@pytest.mark.parametrize(
    "name", ["parcel:7", "4711", "ada+shop@example.com", "2027-01-01T00:00:00+01:00", "Zoë's 100% plan?#"]
)
def test_ordinary_ids_select_workflows_and_children(world: Families, name: str) -> None:
    client = world.client
    run = client.start_workflow(code.rack, world.tag, {"id": name}, "await", id=name)
    world.wait_for("acquired")
    assert client.ask_workflow(f"{name}/{name}", "own_id", timeout=PATIENCE) == f"{name}/{name}"
    assert [item.workflow_id for item in client.workflows(search=name)] == [f"{name}/{name}", name]
    client.signal_workflow(f"{name}/{name}", "boot", "debian")
    assert run.result(PATIENCE) == client.workflow(name).result() == f"{name}/{name} runs debian"


@pytest.mark.parametrize(
    "name", ["a/b", " a", "a\nb", "..", "x" * 256, f"run_{'0' * 46}", f"a@run_{'0' * 46}"]
)
def test_ambiguous_ids_are_refused(world: Families, name: str) -> None:
    with pytest.raises(RefusedError, match="is not a valid id"):
        world.client.start_workflow(code.machine, world.tag, id=name)
    with pytest.raises(ValueError, match="is not a valid id"):
        code.machine.with_options(id=name)


def test_handle_signals_its_child(world: Families, naming) -> None:
    assert world.execute(code.rack, naming[0], "boot") == f"{naming[1]} runs debian"


def test_signal_that_is_repeated_after_the_end_of_the_child_has_no_effect(world: Families, naming) -> None:
    assert world.execute(code.rack, naming[0], "boot twice") == f"{naming[1]} runs debian"


def test_handle_cancels_its_child_and_awaits_the_cleanup(world: Families, naming) -> None:
    assert world.execute(code.rack, naming[0], "cancel") == "cancelled by its handle"
    assert world.ledger.lines() in (["acquired", "released"], [])  # a busy worker may not have begun it


def test_client_reaches_a_child_by_its_id_and_number(world: Families, naming) -> None:
    run = world.start(code.rack, naming[0], "await")
    world.wait_for("acquired")
    (child,) = eventually(
        lambda: [item for item in world.client.workflows(parent=world.tag) if item.workflow_id == naming[1]]
    )
    assert (child.workflow, child.status in ("scheduled", "queued", "running")) == (code.machine.name, True)
    assert (
        world.client.workflow(naming[1]).run_id
        == world.client.workflow(f"{world.tag}/1").run_id
        == child.run_id
    )
    world.client.signal_workflow(naming[1], "boot", "arch")
    assert run.result(PATIENCE) == f"{naming[1]} runs arch"


def test_parent_learns_the_exception_that_failed_its_child(world: Families, naming) -> None:
    failure = world.client.execute_workflow(
        code.parent, "unguarded", naming[0], world.tag, {}, id=world.tag, wait_timeout=PATIENCE
    )
    assert failure == ["raised", "DeclinedError", {"code": 51}]


def test_parent_learns_that_its_child_was_terminated(world: Families, naming) -> None:
    run = world.start(code.rack, naming[0], "await")
    world.wait_for("acquired")
    world.client.workflow(naming[1]).terminate()
    assert run.result(PATIENCE) == "cancelled"


@pytest.mark.parametrize(
    ("policy", "status", "lines"),
    [
        ("terminate", "cancelled", ["acquired"]),
        ("cancel", "cancelled", ["acquired", "released"]),
        (None, "cancelled", ["acquired", "released"]),
    ],
)
def test_end_of_the_parent_reaches_its_child(world: Families, naming, policy, status, lines) -> None:
    run = world.start(code.rack, naming[0] | {"on_parent_end": policy}, "await")
    world.wait_for("acquired")
    child = world.client.workflow(naming[1])
    run.terminate()
    assert (child.wait(PATIENCE).status, world.ledger.lines()) == (status, lines)


@pytest.mark.parametrize("function", [code.rack, code.detaching], ids=["abandoned", "detached"])
def test_child_outlives_its_parent(world: Families, naming, function) -> None:
    arguments = [naming[0] | {"on_parent_end": "abandon"}, "leave"] if function is code.rack else [naming[0]]
    child_id = world.execute(function, *arguments)
    world.wait_for("acquired")
    child = world.client.workflow(child_id)
    child.signal("boot", "debian")
    assert child.result(PATIENCE) == f"{naming[1]} runs debian"


def test_cancelled_parent_waits_for_the_cleanup_of_its_child(world: Families, naming) -> None:
    run = world.start(code.trip, naming[0] | {"wait_for_stop": True})
    world.wait_for("acquired")
    run.cancel()
    assert run.wait(PATIENCE).status == "cancelled"
    assert world.ledger.lines() == ["acquired", "released", "trip closed"]


def test_cancelled_parent_does_not_wait_for_the_delay_of_its_child(world: Families, naming) -> None:
    run = world.start(code.trip, naming[0] | {"wait_for_stop": True, "delay": "1h"})
    eventually(lambda: list(world.client.workflows(parent=world.tag)))
    run.cancel()
    assert (run.wait(PATIENCE).status, world.ledger.lines()) == ("cancelled", ["trip closed"])


def test_id_of_a_child_that_was_given_up_is_free(world: Families) -> None:
    assert world.execute(code.impatient, {"workflow_id": world.remote_id}) == f"{world.remote_id} runs again"


def test_child_and_client_share_the_ids_of_the_team(world: Families) -> None:
    client, name = world.client, world.remote_id
    first = client.start_workflow(code.machine, world.tag, id=name)
    assert world.execute(code.rack, {"workflow_id": name}, "boot") == "workflow_id_taken"
    assert world.execute(code.rack, {"workflow_id": name, "if_running": "use"}, "leave") == name
    assert (
        world.execute(code.rack, {"workflow_id": name, "if_running": "use"}, "boot") == f"{name} runs debian"
    )
    assert first.result(PATIENCE) == f"{name} runs debian"
    world.start(code.rack, {"workflow_id": name}, "await")
    eventually(lambda: client.workflow(name).run_id != first.run_id)
    with pytest.raises(RefusedError, match="is already running"):
        client.start_workflow(code.machine, world.tag, id=name)


def test_rules_for_an_id_below_the_parent_are_refused(world: Families) -> None:
    with pytest.raises(WorkflowFailedError, match="replace id by workflow_id"):
        world.execute(code.rack, {"id": "node", "if_running": "use"}, "boot")


def test_streams_heartbeats_labels_and_calls_by_name(world: Families) -> None:
    run = world.start(code.reader, labels={"book": world.tag})
    items = list(run.stream(timeout=PATIENCE))
    assert [(item.id, item.value, item.activity, item.attempt) for item in items] == [
        (1, "begun", None, None), (2, "attempt 1", code.count_pages.name, 1), (3, "attempt 2", code.count_pages.name, 2),
    ]  # fmt: skip
    assert list(run.stream(items[0].position)) == list(run.stream(1)) == items[1:]
    assert run.result() == [[2, 7], 1]
    (listed,) = world.client.workflows(code.reader, status=["succeeded"], labels={"book": world.tag})
    assert (listed.workflow_id, listed.run_id, listed.parent_id) == (world.tag, run.run_id, None)
    assert listed.labels == {"book": world.tag, "state": "read"}
    assert list(world.client.workflows(status=["running"], labels={"book": world.tag})) == []
