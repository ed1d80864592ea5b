"""Monitoring of a team that replaces celery beat: Sentry, counted workers, probes, metrics and memory."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import httpx
import psutil
import pytest

from tests.e2e.test_celery_beat import ENTRIES, Project
from tests.support.patience import PATIENCE, eventually
from tests.support.ports import reserve_port
from tests.support.process_table import family
from tests.support.processes import Process
from tests.support.scrape import scrape
from tocsin.embedded import EmbeddedBroker

pytestmark = pytest.mark.gate

# Sentry's integration replaces the same method when the app's handler of `beat_init` calls `sentry_sdk.init`.
HANDLERS = """
from celery import beat, signals

@signals.beat_init.connect
def patch(**_):
    apply_entry = beat.Scheduler.apply_entry
    def with_check_in(scheduler, entry, *args, **kwargs):
        print(f"check-in of {entry.name}")
        return apply_entry(scheduler, entry, *args, **kwargs)
    beat.Scheduler.apply_entry = with_check_in

def handler(signal, **_):
    print(f"worker signal {signal.name}")

for each in "init", "process_init", "ready", "shutting_down", "shutdown":
    getattr(signals, f"worker_{each}").connect(handler)
signals.heartbeat_sent.connect(handler)
"""


class Monitored(Project):
    """A project with a broker that can be stopped, and a port for metrics."""

    def __init__(self, place: Path, database_url: str) -> None:
        self.broker = EmbeddedBroker(port=reserve_port())
        self.broker.__enter__()
        super().__init__(place, database_url, self.broker.url)
        self.stack.callback(self.stop_broker)
        (place / "proj" / "__init__.py").write_text(HANDLERS)
        self.write(ENTRIES)
        address = f"127.0.0.1:{reserve_port()}"
        self.env["TOCSIN_METRICS"] = address
        self.url = f"http://{address}"

    def stop_broker(self) -> None:
        self.broker.__exit__(None, None, None)

    def ready(self) -> tuple[int, str]:
        answer = httpx.get(f"{self.url}/readyz", timeout=PATIENCE)
        return answer.status_code, answer.text


@pytest.fixture
def monitored(tmp_path: Path, database_url: str) -> Iterator[Monitored]:
    project = Monitored(tmp_path, database_url)
    with project.stack:
        yield project


@pytest.mark.slow
def test_monitoring_sees_the_tasks_and_only_the_team_s_workers(monitored: Monitored) -> None:
    monitored.worker()
    beat = monitored.beat()
    beat.wait_for_line("check-in of each second")
    beat.wait_for_line(r"INFO/MainProcess\] Scheduler: Sending due task each second \(proj\.note\)", skip=1)
    ping = monitored.celery("inspect", "ping")
    assert ping.wait() == 0
    assert "1 node online" in ping.text()
    assert monitored.ready() == (200, "ok\n")
    samples = scrape([monitored.url])
    assert samples['tocsin_runs_total{result="success",task="celery",team="default"}'] >= 1
    assert samples['tocsin_partitions_owned{shard="0-1023"}'] == 1024
    assert beat.terminate() == 0
    assert "worker signal" not in beat.text()
    assert "Task was destroyed" not in beat.text()


@pytest.mark.slow
def test_beat_is_not_ready_while_the_broker_of_the_app_is_down(monitored: Monitored) -> None:
    beat = monitored.beat()
    assert monitored.ready() == (200, "ok\n")
    monitored.stop_broker()
    eventually(lambda: "the broker of the Celery app takes no tasks" in monitored.ready()[1])
    monitored.broker.__enter__()
    eventually(lambda: monitored.ready() == (200, "ok\n"))
    assert beat.running


@pytest.mark.slow
def test_beat_without_its_own_broker_is_not_ready(monitored: Monitored) -> None:
    monitored.env["TOCSIN_BROKER_URL"] = monitored.broker.url
    beat = monitored.beat()
    assert monitored.ready() == (200, "ok\n")
    monitored.stop_broker()
    beat.wait_for_line("Cannot connect to redis")
    beat.wait_for_line("publisher_reconnects")
    status, reason = monitored.ready()
    assert (status, "the broker does not answer" in reason) == (503, True)
    earlier_log = beat.text()
    monitored.broker.__enter__()
    # The sender and the node's publisher reconnect independently, and readiness needs both.
    for line in "Connected to redis", "publisher_connected":
        beat.wait_for_line(line, skip=earlier_log.count(line))
    beat.wait_for_line("Sending due task", skip=beat.text().count("Sending due task"))
    assert monitored.ready() == (200, "ok\n"), beat.text()


@pytest.mark.slow
def test_beat_whose_sender_ends_is_not_ready(monitored: Monitored, tmp_path: Path) -> None:
    monitored.env["TOCSIN_DOCKER_URL"] = f"unix://{tmp_path}/nowhere.sock"
    beat = monitored.celery("beat", "-S", "beatshard.Scheduler", "-l", "INFO")
    beat.wait_for_line("beat_ready")
    beat.wait_for_line("sender_ended", skip=1)
    status, reason = monitored.ready()
    assert (status, "no tasks are sent" in reason) == (503, True)


def _memory(process: Process) -> int:
    """Return the proportional memory of a process without children, in kB."""
    assert family(process.pid) == [process.pid]
    return psutil.Process(process.pid).memory_full_info().pss // 1024


@pytest.mark.long
def test_memory_at_rest_is_near_that_of_celery_beat(monitored: Monitored) -> None:
    processes = [
        monitored.celery("beat", *options, "-l", "INFO", fresh=True)
        for options in (
            ("-s", str(monitored.place / "schedule"), "-S", "celery.beat.PersistentScheduler"),
            ("-S", "beatshard.Scheduler"),
        )
    ]
    for process in processes:
        process.wait_for_line("Sending due task", skip=3)
    stock, ours = map(_memory, processes)
    print(f"celery beat: {stock / 1024:.0f} MB, beatshard.Scheduler: {ours / 1024:.0f} MB")
    assert ours < 2.1 * stock, "the manual says about twice as much"
