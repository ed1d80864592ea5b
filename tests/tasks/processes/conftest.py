"""Helpers for runs that are processes."""

from __future__ import annotations

from typing import Any
from uuid import uuid4

from tests.support.platform import Platform


def start(platform: Platform, task: dict[str, Any], **document: Any) -> str:
    """Create a job without retries, and return the ID of a run."""
    fields = {"task": task, "retryPolicy": {"maxAttempts": 1}, **document}
    return platform.trigger(platform.create(f"job-{uuid4().hex[:8]}", "", **fields))


def log_of(platform: Platform, run: str) -> list[dict[str, Any]]:
    """Return all lines that are stored so far."""
    lines: list[dict[str, Any]] = []
    while page := platform.client.get(
        f"/runs/{run}/logs", params={"after": lines[-1]["id"]} if lines else {}
    ).json()["items"]:
        lines += page
    return lines


def printed_pids(platform: Platform, run: str, count: int) -> list[int]:
    """Wait until a run has printed this number of process IDs."""
    platform.wait(lambda: len(log_of(platform, run)) >= count)
    return [int(line["text"]) for line in log_of(platform, run)[:count]]
