"""Messages in the overflow, and the targets of runs."""

from __future__ import annotations

import json
from uuid import uuid4

import pytest

from tests.guards.job_fields import REQUIRED
from tests.platform.store.calls import as_worker
from tests.support.patience import PATIENCE
from tocsin.ids import RunKey
from tocsin.model.tasks.task_kinds import JOB_KINDS, admission_target
from tocsin.store.attempts import forwarding, overflow, reaping
from tocsin.store.attempts.overflow import Line, Message
from tocsin.store.shards.wakeups import OVERFLOW_CHANNEL

SLOW, ANY = Line("tocsin.default", "http", "slow.example"), Line("tocsin.default", "http")


@pytest.fixture
def call(database_url):
    return lambda function, *args: as_worker(database_url, function, *args)


@pytest.fixture
def take(call):
    return lambda counts, since={}: [row.message for row in call(overflow.take, counts, since)]


def messages(line, count):
    return [Message(line, RunKey(uuid4(), number), 1, "slow.example") for number in range(count)]


def test_lines_are_listed_by_queue_and_taken_from_their_front(call, take):
    first, second, other = messages(SLOW, 3), messages(SLOW, 2), messages(ANY, 1)
    for batch in (first, second, other, messages(SLOW._replace(queue="tocsin.batch"), 1), first[:1] * 2):
        call(overflow.add, batch)
    assert list(call(overflow.lines, ["tocsin.default", "tocsin.critical"])) == [ANY, SLOW]
    assert set(take({SLOW: 4, ANY: 4})) == {*first, second[0], *other}


def test_message_of_a_dead_worker_appears_again(call, take, table, monkeypatch):
    monkeypatch.setattr(overflow, "TAKE", overflow.TAKE.replace(f"{overflow.TAKEN_SECONDS} s", "1 hour"))
    call(overflow.add, both := messages(SLOW, 2))
    taken = call(overflow.take, {SLOW: 5}, {})
    assert ([row.message for row in taken], take({SLOW: 5})) == (both, [])
    call(overflow.delete, taken[:1])
    table.conn.execute("UPDATE overflow SET taken_until = now()")
    assert take({SLOW: 5}) == both[1:]


def test_later_attempt_outlasts_the_deletion_and_the_copies_of_an_earlier_one(call, take):
    call(overflow.add, first := messages(SLOW, 1))
    taken = call(overflow.take, {SLOW: 1}, {})
    call(overflow.add, second := [first[0]._replace(attempt=2)])
    call(overflow.delete, taken)
    call(overflow.add, first)
    assert take({SLOW: 5}) == second


def test_late_deletion_leaves_the_next_message_of_the_attempt_that_another_worker_has_taken(call, table):
    overflow.send(table.conn, sent := messages(ANY, 1))
    earlier = call(overflow.take, {ANY: 1}, {})
    overflow.send(table.conn, sent)
    assert len(call(overflow.take, {ANY: 1}, {})) == 1
    call(overflow.delete, earlier)
    assert table.conn.execute("SELECT FROM overflow").rowcount == 1


def test_republished_message_keeps_its_place_unless_its_queue_has_changed(call, take, table):
    call(overflow.add, waiting := messages(SLOW, 2))
    overflow.send(table.conn, [waiting[0]._replace(line=Line("tocsin.default._quiet", "http"))])
    overflow.send(table.conn, moved := [waiting[1]._replace(line=Line("tocsin.batch", "http"))])
    assert take({SLOW: 5, moved[0].line: 5}) == [waiting[0], *moved]


def test_notification_of_a_node_has_the_line_and_the_time_from_which_to_take(take, table):
    overflow.send(table.conn, messages(ANY, 1))
    table.conn.execute(f"LISTEN {OVERFLOW_CHANNEL}")
    overflow.send(table.conn, later := messages(ANY, 2))
    (notification,) = table.conn.notifies(stop_after=1, timeout=PATIENCE)
    line, since = overflow.read_notification(notification.payload)
    assert take({line: 5}, {line: since}) == later


def test_stored_message_does_not_count_as_lost(call, table):
    stored, lost = (table.run(table.job()) for _ in range(2))
    call(overflow.add, [Message(SLOW, stored, 1)])
    runs = reaping.recently_queued(
        table.conn, {stored.partition: 1, lost.partition: 1}, older_than=0, younger_than=600
    )
    assert [run.key for run in runs] == [lost]


def test_database_and_worker_agree_on_the_target_of_each_kind(call, table):
    tasks = [*({kind: REQUIRED[f"task.{kind}"]} for kind in JOB_KINDS), {"activity": {"name": "shop.charge"}}]
    tasks.append({"kubernetes": {"cronJob": "nightly"}})
    keys = [table.run(table.job()) for _ in tasks]
    for key, task in zip(keys, tasks, strict=True):
        statement = "UPDATE runs SET task_kind = %s, own = %s WHERE job_id = %s"
        table.conn.execute(statement, (next(iter(task)), json.dumps({"task": task}), key.job_id))
    expected = [admission_target(task, f"job-{number}") for number, task in enumerate(tasks, start=1)]
    keys.append(table.run(table.job("https://api.example.com:8443/a?b")))
    messages = call(forwarding.current_messages, dict.fromkeys(keys, 1))
    assert [messages[key].hint for key in keys] == [*expected, "api.example.com:8443"]
    assert {"the Celery broker", "shop.charge", "nightly"} < set(expected)


def test_deletion_reads_no_index_after_the_analysis_of_an_empty_queue(call, table):
    call(overflow.add, messages(ANY, 2000))
    table.conn.execute("DELETE FROM overflow; ANALYZE overflow")
    with table.conn.transaction():
        table.conn.execute("SET LOCAL enable_seqscan = off")
        plan = table.conn.execute(f"EXPLAIN {overflow.DELETE}", (["(0,1)"], [overflow.FRONT])).fetchall()
    assert [line for (line,) in plan if "Index" in line or "Seq Scan" in line] == []
