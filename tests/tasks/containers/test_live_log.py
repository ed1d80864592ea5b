"""Live container output: in order, without duplicates, bounded."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.support.docker import DockerEngine
from tests.support.platform import Platform
from tests.support.processes import Process

Make = Callable[..., str]


def follow(platform: Platform, run: str, last: str = "") -> Iterator[dict[str, Any]]:
    """The events of a run as they come; `last` is the ID of the last line that was seen."""
    headers = {"accept": "application/x-ndjson", **({"last-event-id": last} if last else {})}
    with platform.client.stream("GET", f"/runs/{run}/events", headers=headers) as answer:
        assert answer.status_code == 200
        yield from (json.loads(line) for line in answer.iter_lines() if line.strip())


def lines(events: list[dict[str, Any]]) -> list[str]:
    return [event["text"] for event in events if event["event"] == "line"]


def test_lines_come_while_the_container_runs(
    platform: Platform, worker: Process, docker_job: Make, engine: DockerEngine
) -> None:
    run = platform.trigger(
        docker_job("say", "echo first; echo wrong >&2; read line < /dev/zero", stopGrace="0s")
    )
    seen: list[dict[str, Any]] = []
    for event in follow(platform, run):
        seen.append(event)
        if event["event"] == "line" and len(lines(seen)) == 2:
            assert platform.run(run)["status"] == "running"
            platform.client.post(f"/runs/{run}/cancel")
    assert {(e["stream"], e["text"]) for e in seen if e["event"] == "line"} == {
        ("stdout", "first"),
        ("stderr", "wrong"),
    }
    assert all(e["time"] for e in seen if e["event"] == "line")
    assert [e["status"] for e in seen if e["event"] in ("run", "end")][-2:] == ["cancelled", "cancelled"]


@pytest.mark.slow
def test_follow_that_is_cut_misses_nothing_and_repeats_nothing(platform: Platform, docker_job: Make) -> None:
    """Cut after every hundred lines; and the worker is killed on the way, so that another one adopts the container."""
    platform.node()
    worker = platform.worker()
    script = "for a in $(seq 1 40); do for b in $(seq 1 25); do echo line $a $b; done; sleep 0.2; done"
    run = platform.trigger(docker_job("count", script))
    seen: list[dict[str, Any]] = []
    killed = False
    while not seen or seen[-1]["event"] != "end":
        last = next((event["id"] for event in reversed(seen) if event["event"] == "line"), "")
        before = len(lines(seen))
        for event in follow(platform, run, last):
            seen.append(event)
            if len(lines(seen)) - before >= 100:
                break
        if not killed and len(lines(seen)) >= 200:
            killed = True
            worker.kill()
            platform.worker()
    assert lines(seen) == [f"line {a} {b}" for a in range(1, 41) for b in range(1, 26)]
    ended = platform.run(run)
    assert (ended["status"], ended["attempt"]) == ("succeeded", 2)
    page = platform.client.get(f"/runs/{run}/logs").json()
    assert [item["text"] for item in page["items"]] == lines(seen)[: len(page["items"])]


@pytest.mark.long
def test_container_that_prints_fifty_megabytes_costs_little(
    platform: Platform, worker: Process, flood: Make
) -> None:
    """The beginning and the end are there, what lies between is said to be left out, and the rows are few."""
    script = 'seq 1 550000 | sed "s/$/$(printf %090d 0)/"'  # 54 MB
    run = flood("chatty", "begin", script, "end")
    seen = list(follow(platform, run))
    log_lines = lines(seen)
    assert (log_lines[0], log_lines[-1]) == ("begin", "end")
    assert platform.run(run)["status"] == "succeeded"
    numbers = [event["line"] for event in seen if event["event"] == "line"]
    assert numbers == sorted(set(numbers))
    size = "SELECT sum(pg_total_relation_size(inhrelid)) FROM pg_inherits WHERE inhparent IN ('run_logs'::regclass, 'run_outputs'::regclass)"
    kept = "SELECT coalesce(sum(octet_length(lines)), 0) FROM run_logs"
    assert platform.database.execute(kept).fetchone()[0] < 500_000  # type: ignore[index]
    assert platform.database.execute(size).fetchone()[0] < 2_000_000  # type: ignore[index]
