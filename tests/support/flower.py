"""A real Flower that listens to a broker's events."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx

from tests.support.patience import PATIENCE
from tests.support.ports import reserve_port
from tests.support.processes import Process

USER = ("tocsin", "a password of tests")


@contextmanager
def flower_on(broker_url: str, directory: Path) -> Iterator[httpx.Client]:
    """Start Flower with its files in `directory`, and yield an HTTP client for it."""
    port = reserve_port()
    env = {"TOCSIN_BROKER_URL": broker_url, "FLOWER_BASIC_AUTH": ":".join(USER), "FLOWER_READ_ONLY": "True"}
    command = [sys.executable, "-m", "celery", "-A", "tocsin_tasks", "flower", "--address=127.0.0.1"]
    with Process([*command, f"--port={port}"], env=env, cwd=directory, name="flower") as process:
        process.wait_for_line("Connected to amqp")
        with httpx.Client(base_url=f"http://127.0.0.1:{port}", auth=USER, timeout=PATIENCE) as client:
            yield client


def found(flower: httpx.Client, search: str) -> list[dict[str, Any]]:
    """Return the rows of Flower's task table that match a search."""
    query: dict[str, str | int] = {
        "draw": 1,
        "start": 0,
        "length": 50,
        "search[value]": search,
        "order[0][column]": 0,
    }
    query |= {"order[0][dir]": "asc", "columns[0][data]": "name"}
    response = flower.get("/tasks/datatable", params=query)
    assert response.status_code == 200, response.text
    rows: list[dict[str, Any]] = response.json()["data"]
    return rows
