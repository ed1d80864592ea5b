"""With the hook, Celery sends the same messages and has the same results as without it."""

from __future__ import annotations

import logging
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest
from celery import chord, group, signals
from celery.exceptions import TaskRevokedError
from kombu import Exchange, Queue
from kombu.common import Broadcast

from tests.beatshard.delayed.conftest import DAY, Shop, only_rabbitmq, only_redis
from tests.support.patience import PATIENCE
from tocsin_tasks.celery_tasks.tracking.delayed import MAX_BODY_BYTES


def calls(app, now):
    """Return calls by task ID; they are due a second after `now`."""
    same, eta = app.tasks["same"], now + timedelta(seconds=1)
    headers = {
        "tenant": "ä\x00",
        "at": datetime(2027, 1, 1),
        "price": Decimal("1.50"),
        "deep": {"a": [1, None]},
    }
    return {
        "eta": same.s(1).set(eta=eta),
        "other zone": same.s(1).set(eta=eta.astimezone(ZoneInfo("Asia/Kolkata"))),
        "naive": same.s(1).set(eta=eta.replace(tzinfo=None)),
        "text": same.s(1).set(eta=eta.isoformat()),
        "pickle": same.s({1j}).set(eta=eta, serializer="pickle"),
        "compressed": same.s("é" * 5000).set(eta=eta, compression="zlib"),
        "largest": same.s("x" * (MAX_BODY_BYTES - 100)).set(eta=eta),
        "options": same.s(1).set(eta=eta, priority=6, time_limit=9, soft_time_limit=8, shadow="other"),
        "headers": same.s("\x00").set(eta=eta, headers=headers, argsrepr="(hidden)"),
        "expires": same.s(1).set(eta=eta, expires=now + timedelta(hours=1)),
        "transient": same.s(1).set(eta=eta, delivery_mode="transient"),
        "link": same.s(1).set(eta=eta, link=same.s().set(task_id="a"), link_error=same.s().set(task_id="b")),
        "topic/with slash": same.s(1).set(
            eta=eta, queue=app.amqp.queues["topic"], routing_key="shop.mail.eu"
        ),
        "by name": app.signature("elsewhere.task", [1]).set(eta=eta),
    }


def comparable(message):
    properties = {name: value for name, value in message.properties.items() if name != "delivery_tag"}
    expiration = properties.pop("expiration", None)
    route = {name: message.delivery_info[name] for name in ("exchange", "routing_key")}
    return (
        message.body,
        message.content_type,
        message.content_encoding,
        message.headers,
        properties,
        route,
        bool(expiration),
    )


@pytest.mark.slow
def test_messages_equal_those_without_the_hook(shop: Shop):
    topic = Queue("topic", Exchange("events", "topic"), routing_key="shop.#")
    conf = {"task_queues": [Queue(shop.queue), topic], "timezone": "Europe/Berlin"}
    now, received = datetime.now(UTC) + timedelta(seconds=1), {}
    for after in (0, None):
        app = shop.make_app(after=after, **conf)
        for task_id, call in calls(app, now).items():
            call.apply_async(task_id=task_id, reply_to="caller")
        messages = shop.take(len(calls(app, now)) - 1) + shop.take(1, "topic")
        received[after] = {message.headers["id"]: comparable(message) for message in messages}
        assert len(received[after]) == len(messages)
    for task_id, message in received[None].items():
        assert received[0][task_id] == message, task_id
        shop.wait_for(task_id, "sent")
        (wait,) = shop.client.delayed_tasks(task_id=task_id)
        assert wait.due_at == now + timedelta(seconds=1) <= wait.ended_at


def outcomes(app):
    """Start tasks with all features of Celery, and return their results by name."""
    same, flaky, soon = app.tasks["same"], app.tasks["flaky"], {"countdown": 0.5}
    member = same.s(7).set(countdown=DAY)
    member_id = member.freeze().id
    callback = same.s()
    results = {
        "callback": callback.freeze(),
        "linked": same.apply_async([1], link=callback, **soon),
        "binary": app.tasks["kind"].apply_async([{1j}], serializer="pickle", compression="zlib", **soon),
        "retries": flaky.apply_async([2], headers={"tenant": "a"}),
        "too many retries": flaky.delay(3),
        "autoretry": app.tasks["automatic"].delay(),
        "chain": (same.s(2).set(**soon) | same.s().set(**soon))(),
        "group": group(same.s(3).set(**soon), same.s(4))(),
        "chord": chord([same.s(3).set(**soon), flaky.s(1)])(same.s().set(**soon)),
        "expired": same.apply_async([4], countdown=3, expires=1),
    }
    revoked = same.apply_async([5], countdown=DAY)
    return results | {
        "revoked": revoked,
        "chord, member revoked": chord([same.s(6), member])(same.s()),
    }, member_id


@pytest.mark.slow
def test_results_equal_those_without_the_hook(shop: Shop, redis_url):
    workers = {
        after: shop.worker(redis_url, after=after, queue=f"{shop.queue}-{after}") for after in (0, None)
    }
    apps = {after: shop.make_app(redis_url, after=after, queue=f"{shop.queue}-{after}") for after in workers}
    for worker in workers.values():
        worker.wait_for_line("ready")
    started = {after: outcomes(app) for after, app in apps.items()}
    results, member_id = started[0]
    results["revoked"].revoke()
    apps[0].control.revoke(member_id)
    ended = {}
    for after, (results, _) in started.items():
        # Without the hook, a worker fails the chord of a revoked member only when the member is due.
        names = [name for name in results if after == 0 or "revoked" not in name]
        ended[after] = {name: repr(results[name].get(timeout=PATIENCE, propagate=False)) for name in names}
    assert {name: ended[0][name] for name in ended[None]} == ended[None]
    assert ended[0]["retries"] == "[2, {'tenant': 'a'}]"
    assert ended[0]["chord"] == "[3, [1, None]]"
    assert ended[0]["too many retries"] == "LookupError('not yet')"
    assert ended[0]["expired"].startswith("TaskRevokedError")
    assert ended[0]["chord, member revoked"].startswith("ChordError")
    results = started[0][0]
    with pytest.raises(TaskRevokedError):
        results["revoked"].get()
    workers[0].wait_for_line(f"revoked {results['revoked'].id}")
    assert not any(f"ran {number}" in workers[0].text() for number in (5, 7))
    shop.wait_for(results["retries"].id, "sent", "sent")
    shop.wait_for(results["expired"].id, "expired")
    assert [wait.retries for wait in shop.client.delayed_tasks(task_id=results["retries"].id)] == [1, 2]


def test_signals_and_events_occur_once_with_the_real_destination(shop: Shop):
    app, seen = shop.make_app(task_send_sent_event=True), []

    def note(signal, routing_key, headers, **_):
        seen.append((signal.name, routing_key, headers["eta"]))

    with app.connection_for_read() as connection:
        events = []
        receiver = app.events.Receiver(connection, handlers={"task-sent": events.append})
        with receiver.consumer_context() as (consuming, *_):
            signals.before_task_publish.connect(note)
            signals.after_task_publish.connect(note)
            if connection.transport.driver_type == "redis":  # it subscribes in its first poll
                with suppress(TimeoutError):
                    consuming.drain_events(timeout=0.1)
            task_id = app.tasks["same"].apply_async([1], countdown=DAY).id
            while not events:
                consuming.drain_events(timeout=PATIENCE)
    shop.wait_for(task_id, "waiting")
    eta = next(shop.client.delayed_tasks(task_id=task_id)).due_at.isoformat()
    assert seen == [("before_task_publish", shop.queue, eta), ("after_task_publish", shop.queue, eta)]
    assert [(event["uuid"], event["queue"], event["eta"]) for event in events] == [(task_id, shop.queue, eta)]


@pytest.mark.slow
def test_short_large_and_unusual_tasks_stay_with_celery(shop: Shop, caplog):
    app = shop.make_app(after=60)
    same = app.tasks["same"]
    parked = same.apply_async([0], countdown=60).id
    same.delay(1)
    same.apply_async([2], countdown=59)
    same.apply_async([3], eta=datetime.now(UTC) - timedelta(days=1))
    same.apply_async(["x" * MAX_BODY_BYTES], countdown=DAY)
    same.apply_async([5], countdown=DAY, task_id="x" * 100 + "\n")
    shop.make_app(task_protocol=1).tasks["same"].apply_async([6], countdown=DAY)
    same.apply_async(
        [7], countdown=DAY, queue=Broadcast("everyone"), declare=[Exchange("everyone", "fanout")]
    )
    assert shop.make_app(task_always_eager=True).tasks["same"].apply_async([8], countdown=DAY).result == 8
    assert len(shop.take(6)) == 6
    shop.wait_for(parked, "waiting")
    assert [wait.task_id for wait in shop.client.delayed_tasks(queue=shop.queue)] == [parked]
    reasons = [
        record.getMessage().partition(": ")[2]
        for record in caplog.records
        if record.levelno == logging.WARNING
    ]
    assert [reason.split(" ")[1] for reason in reasons] == ["body", "ID", "is"]


@only_rabbitmq
def test_invalid_options_raise_in_the_caller_as_without_the_hook(shop: Shop):
    for options in ({"headers": {"a": object()}}, {"priority": 300}, {"args": [object()]}):
        errors = []
        for after in (None, 0):
            with pytest.raises(Exception, match=r".") as raised:
                shop.make_app(after=after).send_task("same", countdown=DAY, **options)
            errors.append(type(raised.value))
        assert errors[0] is errors[1]


@pytest.mark.slow
@only_rabbitmq
def test_native_delayed_delivery_is_bypassed(shop: Shop):
    arguments = {"x-queue-type": "quorum"}
    queue = Queue(shop.queue, Exchange(shop.queue, "topic"), routing_key="mail", queue_arguments=arguments)
    task_id = shop.make_app(task_queues=[queue]).tasks["same"].apply_async([1], countdown=0.2).id
    (message,) = shop.take(1)
    assert (message.headers["id"], message.delivery_info["routing_key"]) == (task_id, "mail")


@pytest.mark.slow
@only_redis
def test_priorities_follow_the_lists_of_the_app(shop: Shop):
    app = shop.make_app(broker_transport_options={"priority_steps": list(range(10)), "sep": ":"})
    shop.wait_for(app.tasks["same"].apply_async([1], countdown=0.1, priority=5).id, "sent")
    with app.connection_for_read() as connection:
        assert connection.default_channel.client.llen(f"{shop.queue}:5") == 1


@only_redis
def test_chord_member_that_outlasts_the_results_causes_a_warning(shop: Shop, redis_url, caplog):
    same = shop.make_app(redis_url, result_expires=3600).tasks["same"]
    chord([same.s(1).set(countdown=3000)])(same.s())
    assert "chord_member_delayed" not in caplog.text
    chord([same.s(1), same.s(1).set(countdown=4000)])(same.s())
    assert "raise result_expires" in caplog.text


@pytest.mark.slow
def test_revocations_without_the_hook_and_by_stamp_cancel_tasks(shop: Shop):
    tasks = [shop.app.tasks["same"].s(number).set(countdown=DAY) for number in range(4)]
    for task, order in zip(tasks, ([1, 2], 3, 4, 5), strict=True):
        task.stamp(**{shop.queue: order})
    stamped, broadcast, by_command, kept = (task.apply_async().id for task in tasks)
    shop.app.control.revoke_by_stamped_headers({shop.queue: 2})
    shop.app.control.broadcast(
        "revoke", arguments={"task_id": [by_command]}
    )  # as `celery control revoke` does
    shop.wait_for(stamped, "cancelled")
    shop.make_app(after=None).control.revoke(broadcast)
    shop.wait_for(broadcast, "cancelled")
    shop.wait_for(by_command, "cancelled")
    assert shop.statuses(kept) == ["waiting"]
    assert shop.make_app(after=None).control.ping(timeout=0.2) == []
