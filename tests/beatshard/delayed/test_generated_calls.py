"""Random apps and calls: with the hook, the same tasks arrive as often in the same queues as without it."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
from kombu import Connection

from tests.beatshard.delayed.conftest import DAY, Shop
from tests.support.paths import APPS
from tests.support.tools import install_track

OF_THE_TEST = "task_id LIKE 'generated-%'"


@pytest.fixture
def other_broker(request, shop: Shop) -> str:
    is_redis = shop.broker.startswith("redis")
    return request.getfixturevalue("redis_url" if is_redis else "rabbitmq_vhost")


def arrivals(broker: str, app: dict) -> list[tuple[str, dict, str]]:
    """Remove the messages of an app's queues; return the ID, headers and comparable text of each."""
    messages = []
    with Connection(broker, transport_options=app["options"]) as connection:
        channel = connection.default_channel
        for queue in app["queues"]:
            while raw := channel.basic_get(queue, no_ack=True):
                message = channel.message_to_python(raw)
                headers = message.headers | {name: bool(message.headers[name]) for name in ("eta", "expires")}
                route = [message.delivery_info[name] for name in ("exchange", "routing_key")]
                parts = [queue, route, message.properties.get("priority"), repr(message.body), headers]
                text = json.dumps(parts, sort_keys=True).replace(app["side"], "")
                messages.append((headers["id"], message.headers, text))
    return messages


def compare(shop: Shop, other_broker: str, seed: int, python: Path | str, env: dict[str, str]) -> None:
    database = shop.platform.database
    command = [python, APPS / "delayed/generated_calls.py", shop.broker, other_broker, str(seed)]
    caller = subprocess.run(command, env=os.environ | env, capture_output=True, text=True, check=False)
    assert caller.returncode == 0, caller.stderr[-3000:]
    shop.wait_for(shop.app.send_task("same", countdown=DAY).id, "waiting")
    database.execute(
        f"UPDATE delayed_tasks SET release_at = now() WHERE status = 'waiting' AND {OF_THE_TEST}"
    )
    open_tasks = f"SELECT FROM delayed_tasks WHERE ended_at IS NULL AND {OF_THE_TEST}"
    shop.platform.wait(lambda: not database.execute(open_tasks).rowcount)
    stored = database.execute(
        f"DELETE FROM delayed_tasks WHERE {OF_THE_TEST} RETURNING task_id, queue, status, error"
    )
    statuses = {
        (task_id, queue.partition(".")[0]): error or status for task_id, queue, status, error in stored
    }
    assert set(statuses.values()) == {"sent", "cancelled"}
    assert len(statuses) > 60, "most tasks are parked"

    runs = {"stock": Counter(), "hooked": Counter()}
    for app in json.loads(caller.stdout):
        for task_id, headers, text in arrivals(shop.broker, app):
            status = statuses.get((task_id, app["queues"][0].partition(".")[0]))
            # A worker discards the revoked tasks that tocsin has not stored, and those that tocsin marks as expired.
            is_discarded = (
                (headers["expires"] or "").startswith("2000") if status else task_id in app["revoked"]
            )
            runs[app["side"]][text] += not is_discarded
        runs[app["side"]].update(f"other {text}" for *_, text in arrivals(other_broker, app))
    assert runs["stock"].total() > 80
    assert (runs["stock"] - runs["hooked"], runs["hooked"] - runs["stock"]) == ({}, {})


def test_same_tasks_arrive_with_and_without_the_hook(
    shop: Shop, other_broker: str, search_seed: int, tmp_path: Path
) -> None:
    compare(
        shop,
        other_broker,
        search_seed,
        sys.executable,
        {"PYTHONPATH": str(install_track(tmp_path / "track"))},
    )


@pytest.mark.gate
@pytest.mark.long
def test_wheel_on_the_oldest_python_and_celery(shop: Shop, other_broker: str, oldest_python: Path) -> None:
    compare(shop, other_broker, 0, oldest_python, {"PYTHONPATH": ""})
