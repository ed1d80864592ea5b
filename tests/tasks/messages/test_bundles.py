"""Messages with several runs: their sizes, their form, their acknowledgement and the turns of their runs."""

from __future__ import annotations

import json
from types import SimpleNamespace
from uuid import uuid4

import pytest

from beatshard.publishing.bundles import MAX_RUNS, messages_of
from beatshard.publishing.encoding import body, frames, queue_of
from tocsin.store.triggers.partitions import QueuedRun
from tocsin_tasks.execution.inbox import Inbox
from tocsin_tasks.messages.acknowledgements import Acknowledgements, Verdict
from tocsin_tasks.messages.strategy import read


def runs_of(count, kind="http", tier="default"):
    fields = {"partition": 0, "scheduled_us": 1, "tier": tier, "task_kind": kind, "job_name": "x" * 200}
    return [
        QueuedRun(job_id=uuid4(), attempt=number + 1, target=f"host-{number}", **fields)
        for number in range(count)
    ]


def message_with(content, queue="default"):
    return SimpleNamespace(
        body=json.dumps(content),
        content_type="application/json",
        channel=1,
        delivery_info={"routing_key": queue},
    )


@pytest.mark.parametrize(
    ("count", "kind", "sizes"),
    [
        (15, "http", [1] * 15),
        (17, "http", [2] * 8 + [1]),
        (160, "celery", [16] * 10),
        (32, "docker", [1] * 32),
    ],
)
def test_only_many_short_runs_share_messages(count, kind, sizes):
    runs = runs_of(count, kind)
    messages = messages_of(runs, 1)
    assert [len(message.runs) for message in messages] == sizes
    assert [run for message in messages for run in message.runs] == runs


def test_queues_and_kinds_share_no_message():
    runs = runs_of(16, tier="critical") + runs_of(16) + runs_of(16, "notice")
    messages = messages_of(runs, 1)
    assert [len(message.runs) for message in messages] == [2] * 24
    assert all(
        queue_of(run) == queue and run.task_kind == runs[0].task_kind
        for queue, runs in messages
        for run in runs
    )


def test_worker_reads_all_runs_of_the_largest_message():
    first, *more = runs = runs_of(MAX_RUNS)
    deliveries = read(message_with(body(*runs)), "http")
    assert [(d.key, d.attempt, d.kind, d.target) for d in deliveries] == [
        (run.key, run.attempt, "http", run.target) for run in runs
    ]
    encoded = frames(first, "default", 1, more)
    assert json.dumps(body(*runs)).encode() in encoded
    assert len(encoded) < 4096


@pytest.mark.parametrize(
    "pair", [["run_1", 1], [runs_of(1)[0].run_id, 0], [runs_of(1)[0].run_id, True], "x", None]
)
def test_message_with_an_invalid_run_is_unreadable(pair):
    assert read(message_with([[runs_of(1)[0].run_id, 1], {"more": [pair]}])) == []


def test_message_of_the_previous_release_has_no_hints():
    first, second = ([run.run_id, 1] for run in runs_of(2))
    assert [delivery.target for delivery in read(message_with([first, {"more": [second]}]))] == ["", ""]


@pytest.mark.parametrize("targets", ["host", [1], ["a", "b"]])
def test_message_with_invalid_hints_is_unreadable(targets):
    assert read(message_with([[runs_of(1)[0].run_id, 1], {"targets": targets}])) == []


@pytest.mark.parametrize("second", [Verdict.ACK, Verdict.REQUEUE])
def test_message_is_settled_with_its_last_run(second):
    acks, message = Acknowledgements(), message_with(body(*runs_of(3)))
    for delivery, verdict in zip(read(message), (Verdict.ACK, second, Verdict.ACK), strict=True):
        assert not acks._waiting
        acks.settle(delivery.message, verdict)
    assert list(acks._waiting) == [(message, second)]


def test_queues_take_turns_after_the_returned_runs():
    inbox = Inbox()
    busy, (urgent,), (returned,) = (
        read(message_with(body(*runs_of(count)), queue)) for count, queue in ((4, "a"), (1, "b"), (1, "a"))
    )
    for delivery in (*busy, urgent):
        inbox.add(delivery)
    inbox.put_back([returned])
    assert list(inbox) == [returned, busy[0], urgent, *busy[1:]]
    inbox.remove([returned, busy[0], busy[2]])
    assert (list(inbox), len(inbox)) == ([busy[1], urgent, busy[3]], 3)
