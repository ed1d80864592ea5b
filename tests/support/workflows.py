"""Fixtures `shop` and `incidents`: platforms whose workers have the workflows of those modules.

Their workers have one of the LAYOUTS. The first two take turns from test to test, and TEST_LAYOUT chooses any for all
tests. The marker `layouts` limits a test to some of them.
"""

from __future__ import annotations

import json
import os
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from tests.support.paths import APPS
from tests.support.platform import Platform
from tests.support.receiver import Receiver
from tocsin.store.shards import connect, parse_shards
from workflows.effects import Ledger

# `tocsin worker`, one `tocsin.Worker`, and one `tocsin.Worker` each for workflows and activities.
LAYOUTS = ("command", "embedded", "split")


@pytest.fixture
def layout(request: pytest.FixtureRequest) -> str:
    marker = request.node.get_closest_marker("layouts")
    allowed = marker.args if marker else LAYOUTS
    if (chosen := os.environ.get("TEST_LAYOUT", "")) in allowed:
        return chosen
    return str(allowed[zlib.crc32(request.node.name.encode()) % len(allowed[:2])])


class Shop:
    """Platform with workers for the workflows of `shop`."""

    def __init__(self, platform: Platform, receiver: Receiver, layout: str = "command") -> None:
        self.platform, self.receiver, self.layout = platform, receiver, layout
        self.started: list[str] = []
        self.env = {
            "TOCSIN_WORKFLOWS": "workflows.shop",
            "SHOP_URL": receiver.url,
            "PYTHONPATH": str(APPS),
        }

    def worker(self, **env: str) -> Any:
        if self.layout == "command":
            return self.platform.worker(**self.env | env)
        return self.platform.embedded_workers(self.layout, **self.env | env)

    def run_worker_until_it_dies(self, **env: str) -> int:
        """Return the exit code of a worker, which may die before it reports that it is ready."""
        if self.layout == "command":
            return self.platform.process("worker", **self.env | env).wait()
        return self.platform.embedded_program(self.layout, **self.env | env).wait()

    def start(self, name: str, *args: Any, **kwargs: Any) -> str:
        """Start a workflow of `shop`; return its run ID."""
        task = {"workflow": {"name": f"workflows.shop.{name}", "args": args, "kwargs": kwargs}}
        answer = self.platform.client.post(
            "/jobs", json={"name": f"{name}-{len(self.started)}", "task": task}
        )
        assert answer.status_code == 201, answer.text
        self.started.append(answer.json()["jobId"])
        return self.platform.trigger(self.started[-1])


@pytest.fixture
def shop(shared_platform: Platform, receiver: Receiver, layout: str) -> Shop:
    return Shop(shared_platform, receiver, layout)


class Incidents:
    """Platform with workers for the workflows of `incidents`. A workflow's ID is the tag of its ledger."""

    def __init__(self, shop: Shop, folder: Path) -> None:
        self.shop, self.platform, self.folder = shop, shop.platform, folder
        self.other_shards: list[psycopg.Connection[Any]] = []
        self.env = {"TOCSIN_WORKFLOWS": "workflows.incidents", "LEDGER_FOLDER": str(folder)}

    def worker(self, **env: str) -> Any:
        return self.shop.worker(**self.env | env)

    def run_worker_until_it_dies(self, **env: str) -> int:
        return self.shop.run_worker_until_it_dies(**self.env | env)

    def ledger(self, tag: str) -> Ledger:
        return Ledger(tag, self.folder)

    def post(self, path: str, **body: Any) -> dict[str, Any]:
        """Send a request to a path below /workflows, and return the response, which may be a problem."""
        return dict(self.platform.client.post(f"/workflows{path}", json=body).json())

    def start(self, name: str, *args: Any, tag: str = "", **fields: Any) -> str:
        """Start a workflow and return its run ID; the tag is its name by default."""
        tag = tag or name
        return str(
            self.post("", workflow=f"workflows.incidents.{name}", id=tag, args=[tag, *args], **fields)[
                "runId"
            ]
        )

    def outcome(self, run: str) -> Any:
        """Wait for the end; return the result, or the error."""
        ended = self.platform.wait_for_end(run)
        return json.loads(ended["output"]["text"]) if ended["status"] == "succeeded" else ended["error"]

    def wait_for(self, run: str, reason: str = "sleeping") -> None:
        self.platform.wait(lambda: self.platform.run(run)["reason"] == reason)

    def answer(self, workflow: str, kind: str, name: str, *args: Any, **fields: Any) -> Any:
        """Send a query or an update; return its result or error."""
        accepted = self.post(f"/{workflow}/{kind}", name=name, args=args, **fields)
        path = f"/workflows/{accepted['runId']}/answers/{accepted['answerId']}"
        while not (reply := self.platform.client.get(path, params={"waitSec": 20}).raise_for_status().json())[
            "come"
        ]:
            pass
        return reply["error"] or reply["result"]

    def count(self, condition: str, table: str = "runs") -> int:
        statement = f"SELECT count(*) FROM {table} WHERE {condition}".encode()
        return sum(
            conn.execute(statement).fetchall()[0][0] for conn in (self.platform.database, *self.other_shards)
        )


@pytest.fixture
def incidents(shop: Shop, tmp_path: Path) -> Incidents:
    return Incidents(shop, tmp_path)


@pytest.fixture
def sharded_incidents(
    two_shard_platform: Platform, receiver: Receiver, tmp_path: Path, layout: str
) -> Iterator[Incidents]:
    """Provide the same on two shards. The rows of the second one stay after the test."""
    incidents = Incidents(Shop(two_shard_platform, receiver, layout), tmp_path)
    with (
        connect(parse_shards(two_shard_platform.database_url).shards[1].url) as second,
        two_shard_platform.one_test(),
    ):
        incidents.other_shards.append(second)
        yield incidents


NEXT = {"TOCSIN_WORKFLOWS": "workflows.shop,workflows.shop_next"}


def result(shop: Shop, run_id: str) -> Any:
    run = shop.platform.wait_for_end(run_id)
    assert run["status"] == "succeeded", run["error"]
    return json.loads(run["output"]["text"])
