"""Activities that run for long: their heartbeats, and cancellations and limits that wait until they have stopped."""

from __future__ import annotations

import sys
from functools import partial

import pytest

from tests.support.families import Families, Installation
from tests.support.patience import PATIENCE, eventually
from tests.support.scrape import scrape
from workflows import families as code

pytestmark = pytest.mark.slow


@pytest.fixture
def world(families_in_installation: Families) -> Families:
    return families_in_installation


def _downloading(world: Families, parts: list[str], *, waits: bool, **options):
    """Return a workflow whose activities have stored a heartbeat, and so have runs."""
    run = world.start(code.mirror, parts, waits, **options)
    path = f"/workflows/{run.run_id}/description"
    eventually(
        lambda: (
            sum(bool(item["heartbeatAt"]) for item in world.client.request("GET", path).body["pending"])
            == len(parts)
        )
    )
    return run


def test_cleanup_begins_after_all_activities_have_stopped(world: Families) -> None:
    run = _downloading(world, ["a", "b"], waits=True)
    run.cancel()
    assert run.wait(PATIENCE).status == "cancelled"
    *writes, last = world.ledger.lines()
    assert (sorted(writes), last) == (["a begun", "a written", "b begun", "b written"], "parts removed")


def test_next_workflow_of_a_limit_begins_after_the_activity_has_stopped(world: Families) -> None:
    limit = {"key": world.tag, "max": 1}
    first = _downloading(world, ["a"], waits=False, concurrency=limit)
    second = world.client.start_workflow(code.probe.with_args(world.tag), concurrency=limit)
    first.terminate()
    second.result(PATIENCE)
    assert world.ledger.lines() == ["a begun", "a written", "begun", "ended"]


def test_last_heartbeat_is_shown(world: Families, installation: Installation) -> None:
    run = _downloading(world, ["a"], waits=False)
    server = str(installation.platform.client.base_url)
    command = [sys.executable, "-m", "tocsin_cli", "workflow", "get", world.tag, "--server", server]
    with installation.platform.start(command, name="get", COLUMNS="200") as process:
        assert process.wait() == 0
    assert '{"part": "a"}' in process.text().partition("Last heartbeats")[2]
    run.terminate()


def test_activity_of_another_application_is_called_by_name(
    world: Families, installation: Installation
) -> None:
    installation.platform.worker(
        **installation.worker_env | {"TOCSIN_WORKFLOWS": "workflows.ledger", "TOCSIN_POOLS": "stock"}
    )
    call = code.calls_by_name.with_args("workflows.ledger.price", "stock", "fig", 2)
    assert world.client.execute_workflow(call, wait_timeout=PATIENCE) == "'fig' 2"


def test_metrics_have_the_names_of_workflows_and_activities(
    world: Families, installation: Installation
) -> None:
    assert world.start(code.pay).wait(PATIENCE).status == "failed"

    expected = {
        f'tocsin_workflow_duration_seconds_count{{result="failure",workflow="{code.pay.name}"}}': 1,
        f'tocsin_activity_duration_seconds_count{{activity="{code.charge.name}",result="failure"}}': 1,
    }
    eventually(lambda: expected.items() <= scrape([f"http://{installation.metrics}"]).items())


@pytest.mark.parametrize("by_handle", [True, False])
def test_client_warns_about_a_signal_without_a_function(world: Families, by_handle: bool) -> None:
    run = world.start(code.machine)
    eventually(lambda: world.client.workflow(world.tag).reason == "sleeping")
    send = run.signal if by_handle else partial(world.client.signal_workflow, world.tag)
    with pytest.warns(UserWarning, match="has no handler reboot yet: its signals: boot"):
        send("reboot")
    run.terminate()
