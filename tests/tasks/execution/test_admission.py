"""Limits of slots, tiers and targets, with the default number of slots of each kind."""

from __future__ import annotations

import asyncio
from math import inf

import pytest

from tests.support.attempt import attempt, begun
from tocsin.config.queues import consumed, queue_name
from tocsin.config.settings import Settings
from tocsin.model.status import Tier
from tocsin.model.tasks.task_kinds import OWN_QUEUES, TASK_KINDS
from tocsin.store.attempts.overflow import Line
from tocsin_tasks.execution.admission import ActivityAdmission, Admission
from tocsin_tasks.execution.attempts import LENT_PER_SLOT, Attempts

QUEUES = consumed(Tier, ["default"], 1)


def line(target, tier="default", kind="http"):
    return Line(queue_name(tier, kind=kind), kind, target)


def fill(admission, *lines):
    """Admit the runs of these lines, one line after the other, and return their numbers."""
    return [len(list(iter(lambda line=line: admission.admit(line), None))) for line in lines]


def test_each_hanging_host_leaves_room_for_the_next():
    assert fill(Admission(500, QUEUES), *map(line, "abc")) == [360, 72, 15]


def test_higher_tiers_and_notifications_find_room_however_many_hosts_hang():
    admission = Admission(500, QUEUES, has_urgent_kinds=True)
    by_tier = [
        sum(fill(admission, *(line(f"{tier}{n}", tier) for n in range(600)))) for tier in reversed(Tier)
    ]
    assert by_tier == [400, 50, 40]
    assert admission.admit(line("alerts", "batch", "notice"))


def test_lower_tier_gets_a_slot_that_a_higher_tier_has_freed():
    admission = Admission(500, QUEUES)
    slots = [admission.admit(line(str(n), "critical")) for n in range(500)]
    admission.release(slots[0])
    assert admission.admit(line("report", "batch"))


def test_worker_of_one_tier_leaves_no_slots_to_the_others():
    admission = Admission(100, consumed(["batch"], ["default"], 1))
    assert sum(fill(admission, *(line(str(n), "batch") for n in range(100)))) == 100


@pytest.mark.parametrize("kind", OWN_QUEUES)
def test_other_kinds_leave_room_for_other_targets_and_for_critical_runs(kind):
    slots = Settings.model_fields[TASK_KINDS[kind].slots].default
    admission = Admission(slots, consumed(Tier, ["default"], 1, [kind]))
    hanging, *others = fill(admission, *(line(str(n), kind=kind) for n in range(slots)))
    assert (hanging >= 2 * slots // 3, others[0] > 0) == (True, True)
    assert admission.admit(line("urgent", "critical", kind))


def test_claim_corrects_the_target_that_a_message_has_named():
    admission = Admission(500, QUEUES, max_per_target={"http": 20})
    slots = [admission.admit(line(hint, "critical")) for hint in ["", "a"] * 8]
    for slot in slots:
        admission.set_target(slot, "b")
    assert fill(admission, line("a", "critical"), line("b", "critical")) == [20, 4]


def test_limit_per_host_has_a_reserve_for_each_higher_tier():
    admission = Admission(2000, QUEUES, max_per_target={"http": 500})
    assert fill(admission, *(line("a", tier) for tier in reversed(Tier))) == [400, 50, 50]


def test_free_slot_goes_to_the_highest_tier():
    lines = [line("a", "batch"), line("a"), line("b"), line("a", "critical")]
    lengths = dict.fromkeys(lines, inf)
    assert Admission(4, max_per_target={"http": 2}).plan(lengths, 100) == {lines[3]: 2, lines[2]: 2}


def test_short_line_leaves_its_share_of_a_host_to_the_next_tier():
    critical, default, batch = line("a", "critical"), line("a"), line("b", "batch")
    lengths = {critical: 1, default: inf, batch: inf}
    assert Admission(2, max_per_target={"http": 2}).plan(lengths, 100) == {critical: 1, default: 1}


def test_lowered_limit_does_not_count_attempts_with_a_connection():
    admission = Admission(500, QUEUES)
    admission.set_connected(long_call := admission.admit(line("a")))
    admission.set_limit("a", 1)
    assert fill(admission, line("a")) == [1]
    admission.release(long_call)
    assert fill(admission, line("a")) == [0]


def test_congested_worker_admits_only_calls_that_get_a_connection_soon():
    admission = Admission(2000, QUEUES)
    for host in "abc":
        admission.set_connected(admission.admit(line(host)))
    waiting_call = admission.admit(line("d"))
    admission.set_congested("http", True)
    assert fill(admission, *map(line, "abcd")) == [64, 64, 64, 63]
    assert admission.has_long_queue()
    admission.watch(has_room := asyncio.Event())
    admission.set_connected(waiting_call)
    assert has_room.is_set()
    assert fill(admission, line("d")) == [1]
    assert fill(admission, line("d", "critical"), line("d", "batch")) == [64, 0]
    assert fill(admission, line("e", kind="celery"))[0] > 1000


def test_attempt_that_has_lent_its_slot_continues_only_with_a_free_one():
    async def main():
        attempts = Attempts(admission := Admission(1))
        attempts.add(reader := begun(attempt({})))
        reader.slot, has_read = admission.admit(line("a")), asyncio.Event()

        async def read():
            async with reader.without_slot():
                borrowed.append(admission.admit(line("b")))
                has_read.set()

        borrowed, task = [], asyncio.create_task(read())
        await has_read.wait()
        assert not task.done()
        admission.release(borrowed[0])
        assert admission.admit(line("c")) is None
        await task
        attempts.remove(reader)
        assert admission.free == 1

    asyncio.run(main())


def test_number_of_attempts_without_a_slot_is_bounded():
    attempts = Attempts(Admission(1))
    waiting = [begun(attempt({})) for _ in range(LENT_PER_SLOT + 1)]
    assert [attempts.lend(waiter) for waiter in waiting] == [True] * LENT_PER_SLOT + [False]


@pytest.mark.parametrize(("chosen", "counts"), [({}, [101, 20, 624]), ({"workflow_slots": 100}, [72, 15, 3])])
def test_only_async_activities_get_more_slots_and_only_by_default(chosen, counts):
    settings = Settings(**chosen)
    admission = ActivityAdmission(settings.activity_slots, settings.workflow_slots, QUEUES, "ask".__ne__)
    slot = admission.admit(line("", kind="activity"))
    admission.set_target(slot, "ask")
    admission.release(slot)
    assert fill(admission, *(line(name, kind="activity") for name in ("render", "resize", "ask"))) == counts
