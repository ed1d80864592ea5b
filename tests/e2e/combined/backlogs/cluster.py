"""The API, a node, a simulated broker, and workers that come and go, on one driven clock."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest

from beatshard.services.cluster_state import StateReader
from beatshard.services.sweeper import Sweeper
from tests.e2e.combined.backlogs.history import TIERS
from tests.e2e.combined.backlogs.targets import Targets
from tests.e2e.combined.backlogs.workers import Message, Worker, WorkerSpec, drive_workers
from tests.e2e.combined.deployment import SECOND, START, ControlPlane, raise_failures
from tocsin.security.operator_policy import OperatorPolicy
from tocsin.store.attempts import reaping
from tocsin.store.shards.wakeups import OVERFLOW_CHANNEL
from tocsin.store.triggers.partitions import QueuedRun
from tocsin_tasks.execution.pg_listener import CANCEL_CHANNEL

TICK = 0.5  # seconds between two instants at which the workers' timers fire
SETTINGS = {"http_allow": "127.0.0.1", "proxy_mode": "off", "republish_after": 50}
MAX_TURNS = 200  # of the node and the workers at one instant


class Cluster(ControlPlane):
    """Cluster whose time, `now`, is in seconds since START."""

    def __init__(self, *args: Any) -> None:
        self.now = 0.0
        self.targets = Targets()
        self._workers: dict[str, Worker] = {}
        self._broker: deque[Message] = deque()
        self._patch = pytest.MonkeyPatch()
        drive_workers(self._patch, lambda: self.now)
        self._patch.setattr("tocsin_api.routes.queues.connected", nullcontext)
        self._patch.setattr("tocsin.config.topology.depth", self._depth)
        self._patch.setattr("tocsin.ids.os", SimpleNamespace(urandom=bytes))  # job IDs decide ties
        super().__init__(*args)
        self._sweeper = Sweeper([self.loop], self.settings)
        self._state_reader = StateReader([self.loop], self.settings)
        raise_failures(self._sweeper)
        raise_failures(self._state_reader)
        self.db.add_notify_handler(self._notify)
        self.db.execute(f"LISTEN {OVERFLOW_CHANNEL}; LISTEN {CANCEL_CHANNEL}")

    def reset(self) -> None:
        self._stop_all()
        super().reset()
        self.targets = Targets()
        self._broker.clear()
        self._set_time(0.0)

    def close(self) -> None:
        self._stop_all()
        self._sweeper.close()
        self._state_reader.close()
        super().close()
        self._patch.undo()

    def _stop_all(self) -> None:
        for name in list(self._workers):
            self.stop_worker(name)
        self.targets.close()

    def set_quota(self, quota: dict[str, int]) -> None:
        """Give the team this quota in all processes, as a restart with another policy file does."""
        vars(self.settings)["policy"] = OperatorPolicy.model_validate({"quotas": {"default": quota}})

    def start_worker(self, spec: WorkerSpec) -> None:
        def connect(host: int) -> Any:
            return self.targets.connect(host, spec.name, self.now)

        self._workers[spec.name] = Worker(spec, self.settings, connect, self._broker.append)
        self._work()

    def stop_worker(self, name: str) -> None:
        self._workers.pop(name).stop()
        self.targets.receive(self.now)

    def publish(self, runs: Sequence[QueuedRun]) -> None:
        self._broker += map(Message.of, sorted(runs, key=lambda run: TIERS.index(run.tier)))

    def _depth(self, _: Any, queue: str) -> int:
        return sum(message.queue == queue for message in self._broker)

    def _notify(self, notification: Any) -> None:
        for worker in self._workers.values():
            worker.notify(notification.channel, notification.payload)

    def _set_time(self, now: float) -> None:
        self.now = now
        self.clock.set(START + now * SECOND)

    def advance(self, until: float) -> None:
        """Let the workers' timers fire until this time. The node does nothing meanwhile."""
        while self.now < until:
            self._set_time(self.now + TICK)
            while self._work():
                self.db.execute("SELECT")  # receives the notifications

    def settle(self) -> None:
        """Let the targets, the node and the workers take turns until none has anything to do."""
        for _ in range(MAX_TURNS):
            self.targets.respond(self.now)
            self._work()
            self.node()
            self._deliver()
            if not self._work():
                return
        raise AssertionError("the node and the workers pass runs back and forth")

    def _work(self) -> bool:
        has_worked = False
        for worker in self._workers.values():
            has_worked |= worker.work()
            self.targets.receive(self.now)
        return has_worked

    def _deliver(self) -> None:
        """Give the messages of each queue to its consumers in turn."""
        consumers = deque(self._workers.values())
        for message in list(self._broker):
            consumers.rotate()
            if worker := next((worker for worker in consumers if message.queue in worker.queues), None):
                self._broker.remove(message)
                worker.deliver(message)

    def sweep(self) -> None:
        """Publish the runs again that no worker has claimed for a while."""
        self._sweeper.run_round()
        if keys := self.loop.unclaimed:
            age = self.settings.republish_after
            self.publish(reaping.republish(self.db, self.loop.epochs, keys, older_than=age).runs)

    def oldest_wait_metric(self) -> dict[str, float]:
        """Return the values of `tocsin_queue_oldest_age_seconds` by tier."""
        self._state_reader.run_round()
        (state,) = self._state_reader.shards.values()
        return dict(state.oldest_queued)
