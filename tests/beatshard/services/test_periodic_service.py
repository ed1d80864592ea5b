"""Isolation of the items of periodic work, their pauses, and the report of stalls."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from types import SimpleNamespace
from typing import Any

import pytest
from sqlalchemy import make_url

from beatshard.node import Node
from beatshard.services.periodic_service import PeriodicService
from beatshard.services.stalls import StallReporter
from tests.support.builder import Bench
from tests.support.patience import eventually
from tests.support.relay import Relay
from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.diagnosis import databases
from tocsin.store.shards import connect


class Statements(PeriodicService):
    """Service whose items are SQL statements, with a clock that the test sets."""

    def __init__(self, url: str) -> None:
        super().__init__("statements")
        self.settings = Settings(database_url=url)
        self.shard = self.settings.shards.shards[0]
        self.statements = {"bad": "BEGIN; SELECT 1 / 0", "good": "SELECT 1"}
        self.tried: dict[str, list[float]] = {"bad": [], "good": []}
        self.succeeded = 0
        self.now = 0.0

    def run_round(self) -> None:
        for item in self.statements:
            self.succeeded += self.attempt(item, self._execute, item) or 0
        self._failures.prune()

    def run_for(self, seconds: int) -> None:
        for _ in range(seconds):
            self.run_round()
            self.now += 1

    def _execute(self, item: str) -> int:
        self.tried[item].append(self.now)
        self._connections.to(self.shard).execute(self.statements[item].encode())
        return 1


@pytest.fixture
def service(database_url: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Statements]:
    service = Statements(database_url)
    monkeypatch.setattr(clock, "monotonic", lambda: service.now)
    yield service
    service.close()


def test_failing_item_pauses_longer_each_time_and_delays_no_other(
    service: Statements, caplog: pytest.LogCaptureFixture
) -> None:
    service.run_for(100)
    assert service.tried["bad"] == [0, 1, 3, 7, 15, 31, 61, 91]
    assert service.succeeded == 100
    assert caplog.messages == ["service_delayed service=statements item=bad error=division by zero"] * 8
    assert service.stall == (91, "bad")


def test_end_of_an_outage_shortens_the_pauses_but_no_stall(service: Statements, database_url: str) -> None:
    url = make_url(database_url)
    with Relay(url.port) as relay, ExitStack() as stack:
        node = Node(Settings(database_url=url.set(port=relay.port).render_as_string(hide_password=False)))
        node.services.append(service)
        (loop,) = node.loops
        relay.lead_to(1)
        loop.thread.start()
        stack.callback(node.coordinator.close)
        stack.callback(loop.thread.join)
        stack.callback(loop.stop)

        eventually(lambda: loop.down)
        node.tick()
        service.run_for(40)
        relay.lead_to(url.port)
        eventually(lambda: not loop.down)
        for _ in range(10):
            node.tick()
            service.run_for(1)
    assert service.tried["bad"] == [0, 1, 3, 7, 15, 31, 40, 42, 46]
    assert service.stall == (46, "bad")


def test_stall_ends_when_its_item_no_longer_exists(service: Statements) -> None:
    service.run_for(100)
    del service.statements["bad"]
    service.run_for(90)
    assert service.stall.seconds == 0


def test_hanging_item_is_a_stall(service: Statements) -> None:
    def hang() -> tuple[float, str]:
        service.now += 70
        return service.stall

    assert service.attempt("slow", hang) == (70, "slow")
    assert service.stall.seconds == 0


def test_doctor_reports_a_stall_until_the_item_succeeds(service: Statements, database_url: str) -> None:
    with connect(database_url) as conn:
        loop: Any = SimpleNamespace(shard=service.shard, down=False, epochs=Bench(conn).take(3, 4))
        reporter = StallReporter([loop], [service])

        def findings_after(seconds: int) -> list[str]:
            service.run_for(seconds)
            reporter.run_round()
            return [
                item.seen for item in databases.stalled(databases.Part(conn, loop.shard, service.settings))
            ]

        assert findings_after(40) == []
        assert findings_after(30) == ["service statements of node test has made no progress for 1m1s: bad"]
        service.statements["bad"] = "SELECT 1"
        assert findings_after(30) == []
