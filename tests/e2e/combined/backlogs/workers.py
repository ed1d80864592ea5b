"""Real executors on event loops whose time the test sets. A worker runs only until it has nothing to do."""

from __future__ import annotations

import asyncio
import json
import selectors
import socket
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import pytest

from beatshard.publishing import encoding
from tests.support.patience import PATIENCE
from tocsin import clock
from tocsin.config.queues import consumed
from tocsin.config.settings import Settings
from tocsin.model.status import Tier
from tocsin.store.shards.shard_connection import ShardConnection
from tocsin.store.triggers.partitions import QueuedRun
from tocsin.workflows.catalog import Catalog
from tocsin_tasks import runners
from tocsin_tasks.execution import claimer, executor, finisher
from tocsin_tasks.execution.observer import Counters
from tocsin_tasks.messages import strategy
from tocsin_tasks.messages.acknowledgements import Verdict

MAX_ITERATIONS = 50_000  # of an event loop at one instant


@dataclass(frozen=True, kw_only=True)
class WorkerSpec:
    """Settings of a worker, which serves all tiers."""

    name: str
    pool: str
    slots: int
    per_host: int  # 0 for no limit


@dataclass(eq=False)
class Message:
    """Message in the broker, in the form in which kombu delivers it."""

    queue: str
    kind: str
    body: bytes
    headers: dict[str, Any]
    content_type: str = "application/json"
    delivery_info: dict[str, str] = field(init=False)

    def __post_init__(self) -> None:
        self.delivery_info = {"routing_key": self.queue}

    @classmethod
    def of(cls, run: QueuedRun) -> Message:
        body = json.dumps(encoding.body(run)).encode()
        return cls(encoding.queue_of(run), run.task_kind, body, encoding.headers(run))


class _IdleSelector(selectors.DefaultSelector):
    """Selector that waits only for statements. It stops the loop instead of waiting for a timer."""

    def __init__(self, loop: DrivenLoop) -> None:
        super().__init__()
        self._loop = loop

    def select(self, timeout: float | None = None) -> Any:
        loop = self._loop
        loop.iterations += 1
        assert loop.iterations < MAX_ITERATIONS, "a worker is in an endless loop"
        events = super().select(0)
        if events or timeout == 0:
            return events
        if loop.open_statements:
            events = super().select(PATIENCE)
            assert events, "a statement hangs"
        else:
            loop.stop()
        return events


class DrivenLoop(asyncio.SelectorEventLoop):
    """Event loop on `clock.monotonic`, whose outgoing connections come from `connect`."""

    def __init__(self, connect: Callable[[int], socket.socket]) -> None:
        super().__init__(_IdleSelector(self))
        self._connect = connect
        self.iterations = self.open_statements = self.statements = 0

    def time(self) -> float:
        return clock.monotonic()

    async def create_connection(self, protocol_factory: Any, host: str, port: int) -> Any:
        return await super().create_connection(protocol_factory, sock=self._connect(port))

    def run_until_idle(self) -> bool:
        """Do all that is possible at this instant; return whether that included a statement."""
        self.iterations = self.statements = 0
        self.run_forever()
        return self.statements > 0


def drive_workers(patch: pytest.MonkeyPatch, monotonic: Callable[[], float]) -> None:
    """Put workers on this clock, and let their loops count statements."""
    run_statement, complete_delivery = ShardConnection.run, strategy.Delivery.__post_init__

    async def run_counted(connection: ShardConnection, *args: Any) -> Any:
        loop = asyncio.get_running_loop()
        if not isinstance(loop, DrivenLoop):
            return await run_statement(connection, *args)
        loop.statements += 1
        loop.open_statements += 1
        try:
            return await run_statement(connection, *args)
        finally:
            loop.open_statements -= 1

    def complete_on_driven_clock(delivery: strategy.Delivery) -> None:
        complete_delivery(delivery)
        delivery.arrived = monotonic()  # the field's default is bound to the machine's clock

    async def listen_to_nothing(*_: Any) -> None:
        await asyncio.Event().wait()  # see `Worker.notify`

    patch.setattr(clock, "monotonic", monotonic)
    patch.setattr(ShardConnection, "run", run_counted)
    patch.setattr(strategy.Delivery, "__post_init__", complete_on_driven_clock)
    patch.setattr(executor, "listen_forever", listen_to_nothing)
    patch.setattr(claimer, "CLAIM_SECONDS", 0)
    patch.setattr(finisher, "FINISH_SECONDS", 0)


class Worker:
    """Executor with the real HTTP runner. It stands for its own consumer, and returns messages with `requeue`."""

    refusal = ""

    def __init__(
        self,
        spec: WorkerSpec,
        settings: Settings,
        connect: Callable[[int], socket.socket],
        requeue: Callable[[Message], None],
    ) -> None:
        self.queues = consumed(Tier, [spec.pool], 1)
        self.loop = DrivenLoop(connect)
        self._requeue = requeue
        self._executor = executor.Executor(
            settings.model_copy(update={"worker_slots": spec.slots, "http_per_host": spec.per_host}),
            worker_id=spec.name,
            acks=self,
            counters=Counters(),
            queues=self.queues,
            slot_groups=lambda context: runners.slot_groups(context, None, None, None),
            catalog=Catalog(),
            request_stop=lambda _: None,
        )
        self._executor._loop.close()
        self._executor._loop = self.loop
        self._handlers = self._executor._main_group.handlers(settings.shards.shards[0])
        self._task = self.loop.create_task(self._executor._run())

    def deliver(self, message: Message) -> None:
        deliveries = strategy.read(message, message.kind)
        assert deliveries, message
        self._executor.submit(deliveries)

    def settle(self, message: Any, verdict: Verdict) -> None:
        if verdict is Verdict.REQUEUE and isinstance(message, Message):
            self._requeue(message)

    def notify(self, channel: str, payload: str) -> None:
        """Pass on a notification of PostgreSQL, which would otherwise arrive at an unknown instant."""
        self.loop.call_soon(self._handlers[channel], payload)

    def work(self) -> bool:
        """Do all that is possible at this instant; return whether that included a statement."""
        has_worked = self.loop.run_until_idle()
        if self._task.done():
            self._task.result()
        return has_worked

    def stop(self) -> None:
        """Stop as after a drain whose time is over."""
        self._executor._stopping.set()
        self._executor.abort_drain()
        self.work()
        assert self._task.done(), "the worker has not stopped"
        self.loop.close()
