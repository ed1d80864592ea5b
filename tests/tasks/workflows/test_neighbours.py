"""Workflows next to other workflows, other workers and the processes that their activities start."""

from __future__ import annotations

import signal
import sys

import psycopg
import pytest

from tests.support.workflows import Incidents, Shop
from tocsin.store.shards import connect
from tocsin.store.workflows import lost_requests

MODULE = {"TOCSIN_WORKFLOWS": "workflows.neighbours"}


def start(incidents, name, *args, **fields):
    return incidents.post("", workflow=f"workflows.neighbours.{name}", args=args, **fields)["runId"]


def test_workflows_of_a_process_share_no_values(incidents):
    incidents.worker(**MODULE)
    errors = [incidents.outcome(run) for run in [start(incidents, "bill", tag) for tag in "ab"]]
    assert ["the definition of invoice captures tag" in error for error in errors] == [True, True]
    assert incidents.ledger("a").lines() + incidents.ledger("b").lines() == []
    for tag in "ab":
        run = start(incidents, "untidy", {"items": {}}, {"items": {}}, context={"tenant": "acme"})
        assert incidents.outcome(run) == [[1, 29, 1, 1, 1, 2], [1, 29, 2, 2, 2], [1, 29, 2], [1, 29, 2, 2, 2]]
        start(incidents, "with_handler", id=tag)
        assert incidents.answer(tag, "update", "whose") == tag


@pytest.mark.gate
@pytest.mark.long
def test_children_of_an_activity_behave_as_under_a_plain_program(incidents):
    command = ["nohup", sys.executable, "-m", "tocsin_cli", "worker"]
    with incidents.platform.start(command, name="worker", **incidents.shop.env | MODULE) as worker:
        for _ in range(2):
            assert incidents.outcome(start(incidents, "forking")) == [-signal.SIGTERM, 0, 7, -signal.SIGHUP]
            worker.send_signal(signal.SIGHUP)
        assert ("shard_unreachable" in worker.text(), worker.terminate()) == (False, 0)


@pytest.mark.slow
@pytest.mark.layouts("command", "embedded")  # needs local activities
def test_parallel_activities_are_spread_and_a_single_one_stays_local(incidents):
    workers = {incidents.worker(**MODULE).pid for _ in range(2)}
    assert set(incidents.outcome(start(incidents, "film", "long", 6))) == workers
    incidents.outcome(start(incidents, "film", "short", 1))
    assert incidents.count("task_kind = 'activity' AND fired_at > created_at") == 6


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize("action", ["signal", "cancel"])
def test_message_that_has_ended_its_receiver_can_be_repeated(incidents, action):
    incidents.worker(**MODULE, TOCSIN_POOLS="carts")
    incidents.wait_for(cart := start(incidents, "cart", id="cart", pool="carts"))
    doomed = incidents.worker(**MODULE, TOCSIN_CRASH_AT="activity-returned")
    sender = start(incidents, "checkout", "cart", action)
    assert doomed.wait() == -signal.SIGKILL
    incidents.outcome(cart)
    incidents.worker(**MODULE)
    assert incidents.outcome(sender) == "checked out"
    assert "has ended" in incidents.outcome(start(incidents, "checkout", "cart", action))


@pytest.mark.slow
def test_workflow_that_release_0_5_has_left_without_a_run_continues(platform, receiver, tmp_path):
    incidents = Incidents(Shop(platform, receiver), tmp_path)
    database = platform.database
    old_node = platform.node()
    old_worker = incidents.worker(**MODULE)
    incidents.wait_for(run := start(incidents, "gated"))
    old_worker.kill()
    old_node.terminate()
    database.execute("DELETE FROM runs WHERE task_kind = 'activity'")
    database.execute("UPDATE runs SET wait_state = (wait_state::jsonb - 'hasRuns')::json")
    platform.node()
    incidents.worker(**MODULE, TOCSIN_POOLS="default,elsewhere")
    assert incidents.platform.wait_for_end(run)["status"] == "succeeded"


def test_search_for_lost_requests_reads_each_partition_once(database_url):
    search = lost_requests.Search()
    with connect(database_url) as conn:
        search.advance(conn, [1, 2])
    assert search.advance(conn, [2]) == 0, "the closed connection is not needed"
    with pytest.raises(psycopg.OperationalError):
        search.advance(conn, [2, 3])
