"""Listing and changing delayed tasks through the client and the command line."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from kombu import Exchange, Queue

from tests.beatshard.delayed.conftest import DAY, Shop, only_rabbitmq, only_redis
from tests.support.command_line import tocsin as run_tocsin
from tocsin import Client
from tocsin.store.delayed.changes import MAX_CHANGED
from tocsin.store.schema import old_rows


def tocsin(shop: Shop, *arguments: str):
    code, out, err = run_tocsin("delayed", *arguments, "--server", shop.client.server)
    return SimpleNamespace(code=code, out=out, err=err)


def park(shop: Shop, *countdowns: float, name="same", **options) -> list[str]:
    task_ids = [
        shop.app.send_task(name, [n], countdown=seconds, **options).id for n, seconds in enumerate(countdowns)
    ]
    shop.platform.wait(lambda: shop.statuses(task_ids[-1]))
    return task_ids


@pytest.mark.gate
@pytest.mark.long
@only_redis
def test_lists_are_filtered_and_ordered_by_due_time(shop: Shop):
    late, early, middle = park(shop, 3 * DAY, 600, DAY)
    stamped = shop.app.signature("mail.remind", kwargs={"to": "ada"}).set(countdown=2 * DAY)
    stamped.stamp(order=7, shop=shop.queue)
    reminder = stamped.apply_async().id
    shop.wait_for(reminder, "waiting")

    def listed(*options: str) -> list[str]:
        return tocsin(shop, "list", "--queue", shop.queue, "-o", "name", *options).out.split()

    assert listed() == [early, middle, reminder, late]
    assert listed("--before", "1h") == [early]
    assert listed("--after", "1h", "--task", "same") == [middle, late]
    assert listed("--stamp", "order=7", "--stamp", f"shop={shop.queue}") == [reminder]
    assert listed("--stamp", "order=8") == listed("--status", "sent") == []
    pages = shop.platform.client.get("/delayed-tasks", params={"queue": shop.queue, "limit": 3})
    rest = shop.platform.client.get(pages.links["next"]["url"]).json()
    assert ([item["taskId"] for item in rest["items"]], rest["nextCursor"]) == ([late], None)
    assert "{'to': 'ada'}" in tocsin(shop, "get", reminder, "-o", "wide").out
    groups = json.loads(tocsin(shop, "summary", "--queue", shop.queue, "-o", "json").out)
    assert [(group["task"], group["waiting"]) for group in groups] == [("mail.remind", 1), ("same", 3)]
    assert tocsin(shop, "get", "unknown").code == 3


@only_redis
def test_tasks_of_another_team_are_invisible(shop: Shop):
    task_id = shop.make_app(team="billing").send_task("same", countdown=DAY).id
    with Client(shop.client.server, team="billing") as billing:
        shop.platform.wait(lambda: list(billing.delayed_tasks(task_id=task_id)))
    assert shop.statuses(task_id) == []
    assert shop.client.change_delayed_tasks("cancel", [task_id]).unchanged == {task_id: None}


@pytest.mark.ci_cases("rabbitmq")
@pytest.mark.slow
def test_cancel_send_and_move(shop: Shop):
    cancelled, sent, moved, expiring = park(shop, DAY, DAY, DAY, 2 * DAY, expires=3 * DAY)
    assert tocsin(shop, "cancel", cancelled).code == 0
    assert tocsin(shop, "send", sent).code == 0
    soon = datetime.now(UTC) + timedelta(seconds=0.5)
    assert shop.client.change_delayed_tasks("move", [moved], to=soon).count == 1
    assert tocsin(shop, "move", expiring, "--to", "5d").code == 0
    messages = {message.headers["id"]: message for message in shop.take(3)}
    assert messages[cancelled].headers["expires"].startswith("2000-")
    assert "expiration" not in messages[cancelled].properties
    assert datetime.fromisoformat(messages[sent].headers["eta"]) < datetime.now(UTC)
    assert 2.9 * DAY < int(messages[sent].properties["expiration"]) / 1000 < 3 * DAY
    assert datetime.fromisoformat(messages[moved].headers["eta"]) == soon
    (wait,) = shop.client.delayed_tasks(task_id=expiring)
    assert (wait.status, wait.due_at - wait.expires_at > timedelta(days=1)) == ("waiting", True)

    too_late = tocsin(shop, "cancel", sent, cancelled, "unknown")
    assert too_late.code == 1
    assert f"task {sent!r} is already sent" in too_late.err
    assert "'unknown' not found" in too_late.err
    assert tocsin(shop, "cancel", cancelled).code == 0
    assert shop.client.change_delayed_tasks("send", [cancelled]).unchanged == {cancelled: "cancelled"}


@pytest.mark.gate
@pytest.mark.long
@only_redis
def test_selection_must_be_explicit(shop: Shop):
    (task_id,) = park(shop, DAY)
    for arguments in ((), ("--task", ""), ("--stamp", "order"), (task_id, "--all"), ("--before", "soon")):
        assert tocsin(shop, "cancel", *arguments, "--yes").code == 2, arguments
    assert "Cancel 1 task?" in tocsin(shop, "cancel", "--queue", shop.queue).err
    with pytest.raises(ValueError, match="either task IDs or filters"):
        shop.client.change_delayed_tasks("cancel")
    assert shop.client.change_delayed_tasks("cancel", []).count == 0
    assert shop.platform.client.post("/delayed-tasks/cancel", json={}).status_code == 422
    assert shop.statuses(task_id) == ["waiting"]


@pytest.mark.long
@only_redis
def test_filter_changes_more_tasks_than_one_request(shop: Shop):
    (task_id,) = park(shop, DAY, name=shop.queue)
    shop.platform.database.execute(
        "INSERT INTO delayed_tasks SELECT (jsonb_populate_record(t, jsonb_build_object('sequence', n))).*"
        " FROM delayed_tasks t, generate_series(1, %s) n WHERE task_id = %s",
        (MAX_CHANGED, task_id),
    )
    later = datetime.now(UTC) + timedelta(days=9)
    assert shop.client.change_delayed_tasks("move", task=shop.queue, to=later).count == MAX_CHANGED + 1
    (group,) = (group for group in shop.client.delayed_summary() if group.task == shop.queue)
    assert (group.waiting, group.next_due_at) == (MAX_CHANGED + 1, later)


@pytest.mark.slow
def test_maintenance_holds_due_tasks(shop: Shop):
    (task_id,) = park(shop, DAY)
    shop.platform.client.put("/maintenance", json={"on": True}).raise_for_status()
    try:
        assert shop.client.change_delayed_tasks("send", [task_id]).count == 1
        for revoked in park(shop, DAY, DAY):  # each is stored by another round of the sender
            shop.app.control.revoke(revoked)
            shop.platform.wait(lambda revoked=revoked: shop.statuses(revoked) == ["cancelled"])
        assert shop.statuses(task_id) == ["waiting"]
    finally:
        shop.platform.client.put("/maintenance", json={"on": False}).raise_for_status()
    shop.wait_for(task_id, "sent")


@pytest.mark.slow
def test_deleted_queue_is_declared_again(shop: Shop):
    queue = Queue(shop.queue, Exchange(shop.queue, "topic"), routing_key="a.#", max_priority=5)
    app = shop.make_app(task_queues=[queue])
    task_ids = [app.send_task("same", countdown=DAY, routing_key="a.b").id for _ in range(3)]
    shop.wait_for(task_ids[-1], "waiting")
    with app.connection_for_write() as connection:
        queue(connection).delete()
        queue.exchange(connection).delete()
        shop.client.change_delayed_tasks("send", task_ids)
        for task_id in task_ids:
            shop.wait_for(task_id, "sent")
        queue(connection).declare()  # raises if the arguments differ
    assert sorted(message.headers["id"] for message in shop.take(3)) == sorted(task_ids)


@pytest.mark.gate
@pytest.mark.long
def test_task_without_a_queue_fails_without_affecting_others_and_can_be_resent(shop: Shop):
    exchange = Exchange(shop.queue, "topic")
    app = shop.make_app(task_queues=[Queue(shop.queue, exchange, routing_key="mail.#")])
    first, lost, last = (
        app.send_task("same", countdown=DAY, routing_key=key).id for key in ("mail.a", "fax", "mail.b")
    )
    shop.wait_for(last, "waiting")
    shop.client.change_delayed_tasks("send", [first, lost, last])
    shop.wait_for(lost, "failed")
    assert sorted(message.headers["id"] for message in shop.take(2)) == sorted([first, last])
    assert "routing key 'fax'" in tocsin(shop, "list", "--status", "failed", "--queue", shop.queue).out
    with app.connection_for_write() as connection:
        Queue(shop.queue, exchange, routing_key="fax")(connection).declare()
    assert "sent: 1 task" in tocsin(shop, "send", "--failed", "--queue", shop.queue, "--yes").err
    assert [message.headers["id"] for message in shop.take(1)] == [lost]


@pytest.mark.slow
@only_rabbitmq
def test_full_queue_postpones_its_task(shop: Shop):
    queue = Queue(shop.queue, queue_arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    app = shop.make_app(task_queues=[queue])
    shop.wait_for(app.send_task("same", countdown=0.1).id, "sent")
    postponed, revoked = (app.send_task("same", countdown=0.1).id for _ in range(2))
    for task_id in (postponed, revoked):
        shop.platform.wait(
            lambda task_id=task_id: (
                next(shop.client.delayed_tasks(task_id=task_id), None)
                and next(shop.client.delayed_tasks(task_id=task_id)).error
            )
        )
    assert shop.statuses(postponed) == ["waiting"]
    assert shop.client.change_delayed_tasks("cancel", [revoked]).count == 1
    end_lease = "UPDATE delayed_tasks SET release_at = now() WHERE queue = %s AND ended_at IS NULL"
    messages = []

    def are_all_taken() -> bool:
        messages.extend(shop.take(0))
        shop.platform.database.execute(end_lease, [shop.queue])
        return len(messages) == 3

    shop.platform.wait(are_all_taken)
    assert {message.headers["id"]: bool(message.headers["expires"]) for message in messages[1:]} == {
        postponed: False,
        revoked: True,
    }


@pytest.mark.slow
def test_unreadable_messages_become_dead_messages(shop: Shop):
    with shop.app.producer_or_acquire() as producer:
        producer.publish(f"no envelope {shop.queue}", routing_key="tocsin.delayed")
    park(shop, DAY)
    (message,) = shop.platform.client.get("/dead-messages").json()["items"]
    assert "it is not a parked task" in message["reason"]
    shop.platform.client.post(
        "/dead-messages/redrive", json={"messageIds": [message["messageId"]]}
    ).raise_for_status()
    park(shop, DAY)
    (again,) = shop.platform.client.get("/dead-messages").json()["items"]
    assert (again["text"], again["messageId"] != message["messageId"]) == (message["text"], True)


@pytest.mark.slow
@only_redis
def test_mistakes_are_refused(shop: Shop):
    with pytest.raises(ValueError, match="not a valid team"):
        shop.make_app(team="Billing Team!")
    (task_id,) = park(shop, DAY)
    assert "is in the past" in tocsin(shop, "move", task_id, "--to", "2020-01-01T07:00").err
    passed = datetime.now(UTC).replace(second=0, microsecond=0) - timedelta(hours=1)
    assert tocsin(shop, "move", task_id, "--to", f"{passed:%H:%M}").code == 0
    assert next(shop.client.delayed_tasks(task_id=task_id)).due_at == passed + timedelta(days=1)
    assert shop.client.change_delayed_tasks("move", [task_id], to=timedelta(days=3)).count == 1
    report = run_tocsin(
        "doctor", TOCSIN_DATABASE_URL=shop.platform.database_url, TOCSIN_BROKER_URL=shop.broker
    )[1]
    assert "queues without workers" not in report


@pytest.mark.long
def test_return_without_a_node_fails(own_shop: Shop):
    own_shop.app.send_task("same", countdown=DAY)
    returned = tocsin(own_shop, "return", "--yes")
    assert (returned.code, "not sent: 1 task; start a node" in returned.err) == (1, True)


@pytest.mark.slow
@pytest.mark.ci_cases("redis")
def test_return_hands_all_tasks_to_celery_and_retention_empties_the_tables(own_shop: Shop):
    shop = own_shop
    task_ids = [shop.app.send_task("same", countdown=DAY).id for _ in range(30)]
    shop.app.control.revoke("never sent")
    shop.platform.node()
    returned = tocsin(shop, "return", "--yes")
    assert (returned.code, returned.err.splitlines()[-1]) == (0, "returned: 30 tasks of the team default")
    messages = shop.take(30)
    assert sorted(message.headers["id"] for message in messages) == sorted(task_ids)
    assert all(
        datetime.fromisoformat(m.headers["eta"]) > datetime.now(UTC) + timedelta(hours=23) for m in messages
    )

    (waiting,) = park(shop, 400 * DAY)
    conn = shop.platform.database
    cutoffs = old_rows.cutoffs(conn, retention_days=30, audit_days=30)
    for days, expected in ((0, (31, 1)), (31, (1, 0))):
        later = cutoffs | {name: cutoffs[name] + timedelta(days=days) for name in ("now", "retention")}
        for table in ("delayed_tasks", "delayed_revocations"):
            list(old_rows.purge(conn, old_rows.RULES[table], later))
        counts = "SELECT (SELECT count(*) FROM delayed_tasks), (SELECT count(*) FROM delayed_revocations)"
        assert conn.execute(counts).fetchone() == expected
    assert shop.statuses(waiting) == ["waiting"]
