"""Metrics that are read at each scrape from the worker's counters and slots."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

if TYPE_CHECKING:
    from tocsin_tasks.app import TocsinApp


class WorkerMetrics(Collector):
    """Collector of the values that a worker knows at the time of the scrape."""

    def __init__(self, app: TocsinApp) -> None:
        self._app = app

    def collect(self) -> Iterable[Metric]:
        """Yield the worker's current values."""
        counters = self._app.counters
        messages = CounterMetricFamily(
            "tocsin_worker_messages", "Received messages, by outcome.", labels=["outcome"]
        )
        for outcome in ("claimed", "not_claimed", "requeued", "rejected"):
            messages.add_metric([outcome], getattr(counters, outcome))
        yield messages
        yield CounterMetricFamily(
            "tocsin_worker_store_errors",
            "Statements that failed in a database.",
            value=counters.store_errors,
        )
        slots = GaugeMetricFamily(
            "tocsin_worker_slots",
            "Slots for runs; kinds with their own queues have separate slots.",
            labels=["task", "state"],
        )
        executor = self._app.executor
        for kind, (free, total) in (executor.slots() if executor is not None else {}).items():
            slots.add_metric([kind or "all", "free"], free)
            slots.add_metric([kind or "all", "used"], total - free)
        yield slots
        down = len(executor.hosts_down()) if executor is not None else 0
        yield GaugeMetricFamily(
            "tocsin_worker_hosts_down",
            "Hosts to which the last five connections have failed.",
            value=down,
        )
