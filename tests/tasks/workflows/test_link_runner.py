"""Children with an ID of the team in another shard, together with repairs, resets, pauses and lost wake-ups."""

from __future__ import annotations

import pytest

from tests.support.families import Families, Installation
from tests.support.patience import PATIENCE, eventually
from tocsin.client import WorkflowFailedError
from workflows import families as code

pytestmark = pytest.mark.slow


@pytest.fixture
def world(families_in_installation: Families) -> Families:
    return families_in_installation


def _description(installation: Installation, run) -> dict:
    return installation.platform.client.get(f"/workflows/{run.run_id}/description").raise_for_status().json()


def _awaiting(world: Families, **options):
    """Return a parent and its child, which waits for its signal."""
    parent = world.start(code.rack, {"workflow_id": world.remote_id, **options}, "await")
    world.wait_for("acquired")
    eventually(
        lambda: [item.workflow_id for item in world.client.workflows(parent=world.tag)] == [world.remote_id]
    )
    return parent, world.client.workflow(world.remote_id)


def test_parent_and_child_name_each_other(world: Families, installation: Installation) -> None:
    parent, child = _awaiting(world)
    assert _description(installation, child)["parentRunId"] == parent.run_id
    page = installation.platform.client.get(f"/ui/runs/{child.run_id}", follow_redirects=True).text
    assert f'{parent.run_id}">{world.tag}</a>' in page
    eventually(lambda: _description(installation, parent)["waitsFor"] == f"child {code.machine.name}")
    listed = [(item.workflow_id, item.parent_id) for item in world.client.workflows(search=world.tag)]
    assert listed == [(world.remote_id, world.tag), (world.tag, None)]
    (link,) = (span.run_id for span in world.client.workflow_timeline(world.tag) if span.kind == "child")
    assert world.client.ask_workflow(link, "own_id", timeout=PATIENCE) == world.remote_id


def test_repair_of_the_parent_repairs_its_failed_child(world: Families) -> None:
    run = world.start(code.unguarded, {"workflow_id": world.remote_id, "if_ended": "refuse"})
    assert run.wait(PATIENCE).status == "failed"
    run = run.reset()
    with pytest.raises(WorkflowFailedError, match="no funds"):
        run.result(PATIENCE)
    world.ledger.fix()
    assert run.reset().result(PATIENCE) == world.client.workflow(world.remote_id).result() == "paid"
    assert world.ledger.lines() == ["reserved"]


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("is_terminated", [False, True], ids=["live", "terminated"])
def test_reset_of_the_parent_continues_its_child(world: Families, is_terminated: bool) -> None:
    parent, child = _awaiting(world, on_parent_end="terminate")
    if is_terminated:
        parent.terminate()
        child.wait(PATIENCE)
    parent = parent.reset()
    eventually(lambda: world.client.workflow(world.remote_id).run_id != child.run_id)
    world.client.signal_workflow(world.remote_id, "boot", "debian")
    assert parent.result(PATIENCE) == f"{world.remote_id} runs debian"
    assert world.ledger.lines() == ["acquired", "released"]


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("has_own_id", [True, False], ids=["workflow_id", "id"])
def test_reset_of_the_parent_keeps_the_signals_of_a_child_that_has_not_begun(
    world: Families, installation: Installation, has_own_id: bool
) -> None:
    child_id = world.remote_id if has_own_id else f"{world.tag}/node"
    options = {"workflow_id": child_id} if has_own_id else {"id": "node"}
    parent = world.start(code.rack, options | {"pool": world.tag}, "await")
    eventually(lambda: [item.workflow_id for item in world.client.workflows(parent=world.tag)] == [child_id])
    child = world.client.workflow(child_id)
    child.signal("boot", "debian")
    parent = parent.reset()
    eventually(lambda: world.client.workflow(child_id).run_id != child.run_id)
    worker = installation.platform.worker(**installation.worker_env, TOCSIN_POOLS=world.tag)
    try:
        assert parent.result(PATIENCE) == f"{child_id} runs debian"
    finally:
        worker.stop()


def test_child_stops_if_its_repaired_parent_does_not_request_it_again(
    world: Families, installation: Installation
) -> None:
    parent, child = _awaiting(world)
    eventually(lambda: _description(installation, parent)["waitsFor"] == f"child {code.machine.name}")
    installation.worker.pause()
    try:
        parent.reset().terminate()
    finally:
        installation.worker.resume()
    assert child.wait(PATIENCE).status == "cancelled"
    assert world.ledger.lines() == ["acquired"]  # without its cleanup, so that a repair can continue it
    parent = world.client.workflow(world.tag).reset()
    eventually(lambda: world.client.workflow(world.remote_id).run_id != child.run_id)
    world.client.signal_workflow(world.remote_id, "boot", "debian")
    assert parent.result(PATIENCE) == f"{world.remote_id} runs debian"
    assert world.ledger.lines() == ["acquired", "released"]


def test_parent_follows_a_reset_of_its_child(world: Families) -> None:
    parent, child = _awaiting(world)
    child.reset().signal("boot", "debian")
    assert parent.result(PATIENCE) == f"{world.remote_id} runs debian"


def test_paused_parent_receives_the_result_after_its_resume(world: Families) -> None:
    parent, child = _awaiting(world)
    parent.pause()
    child.signal("boot", "debian")
    eventually(lambda: [item.status for item in world.client.workflows(parent=world.tag)] == ["succeeded"])
    assert not world.client.workflow(world.tag).final
    parent.resume()
    assert parent.result(PATIENCE) == f"{world.remote_id} runs debian"


def test_end_of_a_parent_leaves_a_workflow_that_it_only_uses(world: Families) -> None:
    machine = world.client.start_workflow(code.machine, world.tag, id=world.remote_id)
    parent, _ = _awaiting(world, if_running="use")
    parent.terminate()
    eventually(lambda: [item.status for item in world.client.workflows(parent=world.tag)] == ["cancelled"])
    machine.signal("boot", "debian")
    assert machine.result(PATIENCE) == f"{world.remote_id} runs debian"


@pytest.mark.gate
@pytest.mark.long
def test_name_of_a_declared_job_is_refused(world: Families) -> None:
    name = f"{world.tag}-job"
    world.client.create_job({"name": name, "task": {"workflow": {"name": code.machine.name}}})
    assert world.execute(code.rack, {"workflow_id": name}, "boot") == "workflow_id_taken"
    assert [item.workflow_id for item in world.client.workflows(search=world.tag)] == [world.tag]
