"""Team of a parked task, and the tasks that a revocation reaches."""

from __future__ import annotations

import json

import pytest

from beatshard.delayed import envelope
from tests.beatshard.delayed.conftest import DAY, Shop, only_redis
from tests.beatshard.delayed.test_envelope import HEADERS, VALID
from tocsin.store.delayed.parking import ParkedTask


@pytest.mark.parametrize(("named_team", "expected"), [("billing", "billing"), (None, "shop")])
def test_task_belongs_to_the_named_team_or_to_that_of_the_node(named_team: str | None, expected: str) -> None:
    message = json.dumps(VALID | {"headers": HEADERS, "team": named_team}).encode() + b"\nbody\n"
    task = envelope.parse(message, "shop")
    assert isinstance(task, ParkedTask)
    assert task.namespace == expected


def cancelled_queues(shop: Shop) -> set[str]:
    """Return the queues of this test's cancelled tasks, after all tasks and revocations so far are stored."""
    shop.wait_for(shop.app.send_task("same", countdown=0.01, queue="last").id, "sent")
    statement = "SELECT queue FROM delayed_tasks WHERE status = 'cancelled' AND task_id LIKE %s"
    return {queue for (queue,) in shop.platform.database.execute(statement, [f"{shop.queue}%"])}


@pytest.mark.slow
@only_redis
@pytest.mark.parametrize("way", ["id", "later id", "stamp"])
def test_revocation_reaches_only_its_team_and_its_app(shop: Shop, way: str) -> None:
    apps = [
        shop.make_app(queue="own", team="red", control_exchange="one"),
        shop.make_app(queue="other team", team="blue", control_exchange="one"),
        shop.make_app(queue="other app", team="red", control_exchange="two"),
    ]
    if way == "later id":
        apps[0].control.revoke(shop.queue)
        assert cancelled_queues(shop) == set()
    for app in apps:
        app.send_task("same", countdown=DAY, task_id=shop.queue, stamped_headers=["order"], order=shop.queue)
    if way == "id":
        assert cancelled_queues(shop) == set()
        apps[0].control.revoke(shop.queue)
    elif way == "stamp":
        apps[0].control.revoke_by_stamped_headers({"order": shop.queue})
    assert cancelled_queues(shop) == {"own"}
    due = "UPDATE delayed_tasks SET release_at = now() WHERE task_id = %s AND status = 'waiting'"
    shop.platform.database.execute(due, [shop.queue])
    assert cancelled_queues(shop) == {"own"}


@pytest.mark.slow
@only_redis
def test_broadcast_reaches_the_apps_with_the_default_control_exchange(shop: Shop) -> None:
    apps = {team: shop.make_app(queue=team, team=team) for team in ("red", "blue")}
    apps["apart"] = shop.make_app(queue="apart", team="red", control_exchange="two")
    for app in apps.values():
        app.send_task("same", countdown=DAY, task_id=f"{shop.queue}-{app.conf.task_default_queue}")
    apps["red"].control.revoke(f"{shop.queue}-blue")

    def is_heard() -> bool:  # repeated until the node listens
        shop.make_app(after=None).control.revoke([f"{shop.queue}-red", f"{shop.queue}-apart"])
        return bool(cancelled_queues(shop))

    shop.platform.wait(is_heard)
    assert cancelled_queues(shop) == {"red"}
