"""After a known workload, the summed metrics of all roles match the store; the docs list every metric."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.paths import ROOT
from tests.support.platform import Platform
from tests.support.ports import reserve_port
from tests.support.receiver import Receiver
from tests.support.scrape import Samples, families, scrape

PAGE = ROOT / "docs" / "operation/monitoring.md"
FLOWS = """
from tocsin import activity, workflow

@activity
def name() -> str:
    return "world"

@workflow
async def greet() -> str:
    return await name()
"""


class Watched:
    """Platform with the metrics address of each role."""

    def __init__(self, platform: Platform) -> None:
        self.platform = platform
        self.beat, self.worker = (f"127.0.0.1:{reserve_port()}" for _ in range(2))
        self.node = platform.node(TOCSIN_METRICS=self.beat)
        platform.worker(TOCSIN_METRICS=self.worker)
        self.addresses = [
            f"http://{self.beat}",
            f"http://{self.worker}",
            str(platform.client.base_url).rstrip("/"),
        ]

    def scrape(self) -> Samples:
        return scrape(self.addresses)

    def counted(self, statement: str) -> dict[str, int]:
        """Return counts from the store, by label."""
        return dict(self.platform.database.execute(statement).fetchall())


@pytest.fixture
def watched(platform: Platform) -> Watched:
    return Watched(platform)


def _work(platform: Platform, receiver: Receiver) -> None:
    """Produce runs that succeed, fail permanently, are retried, skipped, or cancelled while waiting or running."""
    fine = platform.create("fine", f"{receiver.url}/ok", schedule={"every": "1s"}, tier="critical")
    platform.create(
        "flaky", f"{receiver.url}/status/503?times=2", retryPolicy={"maxAttempts": 4, "initial": "0s"}
    )
    platform.create("broken", f"{receiver.url}/status/400", retryPolicy={"maxAttempts": 1})
    platform.create(
        "queued", f"{receiver.url}/hold", concurrency={"overlap": "queue", "max": 1}, tier="batch"
    )
    platform.create("picky", f"{receiver.url}/hold", concurrency={"overlap": "skip", "max": 1})
    receiver.wait_for(lambda request: request.path == "/ok", count=3)
    for name in ("flaky", "broken", "broken"):
        platform.wait_for_end(platform.trigger(f"name:{name}"))
    held = [platform.trigger("name:queued") for _ in range(3)]
    first = platform.trigger("name:picky")
    receiver.wait_for(lambda request: request.path == "/hold", count=2)
    platform.wait_for_end(platform.trigger("name:picky"))  # skipped
    for run in (held[2], first):
        platform.client.post(f"/runs/{run}/cancel", json={}).raise_for_status()
        platform.wait_for_end(run)
    platform.unschedule(fine)


@pytest.mark.slow
def test_counts_are_those_of_the_store(watched: Watched, receiver: Receiver) -> None:
    platform = watched.platform
    _work(platform, receiver)
    # Expected state: the receiver blocks one run, and another run waits for that one.
    platform.wait(
        lambda: (
            (seen := watched.scrape()).get('tocsin_runs_active{shard="0-1023",state="running",tier="batch"}')
            == 1
            and seen['tocsin_runs_active{shard="0-1023",state="waiting",tier="batch"}'] == 1
            and seen['tocsin_dead_letters{kind="run",shard="0-1023"}'] == 2
        )
    )
    receiver.release()
    platform.quiet("name:queued")
    seen: dict[str, Any] = {}

    def all_written() -> bool:
        """Check that the metrics caught up: workers count after writing, and state is read every few seconds."""
        seen.update(watched.scrape())
        ended = watched.counted("SELECT 1, count(*) FROM runs WHERE status <> 'skipped'")
        runs_total = sum(value for name, value in seen.items() if name.startswith("tocsin_runs_total"))
        return (
            runs_total == ended[1]
            and seen['tocsin_runs_active{shard="0-1023",state="running",tier="batch"}'] == 0
        )

    platform.wait(all_written)
    names = {"succeeded": "success", "failed": "failure", "cancelled": "cancellation"}
    runs = watched.counted("SELECT status, count(*) FROM runs GROUP BY 1")
    for status, result in names.items():
        assert seen[f'tocsin_runs_total{{result="{result}",task="http",team="default"}}'] == runs[status] > 0
    ((attempts,),) = platform.database.execute("SELECT sum(attempt) FROM runs").fetchall()
    assert seen['tocsin_run_retries_total{reason="http_status",task="http"}'] == 2
    assert seen['tocsin_schedule_fires_total{outcome="skipped_overlap"}'] == runs["skipped"] == 1
    assert seen['tocsin_schedule_fires_total{outcome="dispatched"}'] == attempts
    started = watched.counted("SELECT tier, count(*) FROM runs WHERE started_at IS NOT NULL GROUP BY 1")
    for tier, count in started.items():
        labels = (f'{{limited="{limited}",tier="{tier}"}}' for limited in ("yes", "no"))
        assert sum(seen.get(f"tocsin_run_start_delay_seconds_count{each}", 0) for each in labels) == count
    assert (
        seen['tocsin_partitions_owned{shard="0-1023"}'] == seen['tocsin_partitions{shard="0-1023"}'] == 1024
    )
    assert seen['tocsin_workers{state="live"}'] == 1
    assert seen['tocsin_schedule_overdue{shard="0-1023"}'] == 0


def _listed() -> dict[str, set[str]]:
    """Return the labels of each documented metric, by name."""
    rows = re.findall(r"^\| `(tocsin_\w+)` \| ([^|]*) \|", PAGE.read_text(), re.MULTILINE)
    return {name: set(re.findall(r"`(\w+)`", labels)) for name, labels in rows}


@pytest.mark.slow
def test_page_lists_all_served_metrics(watched: Watched, receiver: Receiver, tmp_path: Path) -> None:
    _work(watched.platform, receiver)
    receiver.release()
    # The first run keeps its permit while waiting for its next attempt, so the other run has to wait.
    limited = {"concurrency": {"key": "partner", "max": 1}, "retryPolicy": {"initialSec": 600}}
    job = watched.platform.create("limited", "http://127.0.0.1:9/", **limited)
    for _ in range(2):
        watched.platform.trigger(job)
    (tmp_path / "flows.py").write_text(FLOWS)
    address = f"127.0.0.1:{reserve_port()}"
    watched.platform.worker(TOCSIN_WORKFLOWS="flows", PYTHONPATH=str(tmp_path), TOCSIN_METRICS=address)
    watched.addresses.append(f"http://{address}")
    run = watched.platform.client.post("/workflows", json={"workflow": "flows.greet"}).json()
    assert watched.platform.wait_for_end(run["runId"])["status"] == "succeeded"
    listed = _listed()
    served_labels: dict[str, set[str]] = {}

    def everything() -> bool:
        for address in watched.addresses:
            for family in families(address):
                name = f"{family.name}_total" if family.type == "counter" else family.name
                served_labels.setdefault(name, set())
                for sample in family.samples:
                    served_labels[name] |= sample.labels.keys() - {"le"}
        return served_labels == listed

    watched.platform.wait(everything)
    assert served_labels == listed


def test_health_endpoint_names_the_problem(watched: Watched) -> None:
    for address in (watched.beat, watched.worker):
        for path in ("livez", "readyz"):
            assert httpx.get(f"http://{address}/{path}").text == "ok\n"
        assert httpx.get(f"http://{address}/elsewhere").status_code == 404


@pytest.mark.slow
def test_port_in_use_is_reported(watched: Watched) -> None:
    for command in ("beat", "worker"):
        second = watched.platform.process(command, TOCSIN_METRICS=watched.beat)
        assert second.wait() == 7
        assert "set another port in TOCSIN_METRICS" in second.text()
