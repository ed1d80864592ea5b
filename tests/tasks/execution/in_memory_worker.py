"""A worker without services: in-memory shards, a scripted runner and a recording broker."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID, uuid4

from tests.tasks.messages.recording_consumer import Consumer
from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.errors import ShardUnavailableError
from tocsin.ids import RunKey
from tocsin.model.status import RunStatus
from tocsin.security.envelope import Keyring
from tocsin.store.attempts.overflow import FRONT, Line, Message, Taken
from tocsin.store.attempts.records import Claimed, Ending, Lease, Result
from tocsin.store.shards import Shard, ShardMap
from tocsin.store.shards.partition_locations import PartitionMovedError
from tocsin_tasks.execution.admission import Admission
from tocsin_tasks.execution.attempts import Attempt, Attempts
from tocsin_tasks.execution.context import WorkerContext
from tocsin_tasks.execution.observer import AttemptObserver
from tocsin_tasks.execution.outcome import (
    Outcome,
    Succeeded,
)
from tocsin_tasks.execution.runner import Runner
from tocsin_tasks.execution.secret_cache import SecretCache
from tocsin_tasks.execution.slot_group import SlotGroup
from tocsin_tasks.messages.acknowledgements import Acknowledgements
from tocsin_tasks.messages.strategy import Delivery

PATIENCE = 60.0
STATUS = {
    Ending.SUCCEEDED: RunStatus.SUCCEEDED,
    Ending.FAILED: RunStatus.FAILED,
    Ending.CANCELLED: RunStatus.CANCELLED,
    Ending.CALLBACK: RunStatus.RUNNING,
}


@dataclass(slots=True, kw_only=True)
class Run:
    """A run as its row in the database, with the results that were stored for it."""

    key: RunKey
    status: RunStatus = RunStatus.QUEUED
    attempt: int = 1
    token: UUID | None = None
    cancel: bool = False
    target: str = "job"
    is_poison: bool = False
    next_run_in: float | None = None  # of a job with the policy `skip`
    results: list[Result] = field(default_factory=list)

    @property
    def last(self) -> Result:
        return self.results[-1]


class Database:
    """The runs of one shard. `down`, `moved` and `refuses` make its statements fail as PostgreSQL does."""

    def __init__(self) -> None:
        self.runs: dict[RunKey, Run] = {}
        self.overflow: dict[RunKey, Message] = {}
        self.changed = asyncio.Event()
        self.down = False
        self.moved: set[int] = set()
        self.refuses: Callable[[Result], bool] = lambda _: False

    def answer(self) -> None:
        self.changed.set()
        if self.down:
            raise ShardUnavailableError("the server does not answer")


class MemoryStore:
    """The interface of `RunStore`, with the conditions of its statements."""

    def __init__(self, shard: Shard, shards: ShardMap, database: Database) -> None:
        self.shard, self._shards, self._database = shard, shards, database

    def _held(self, lease: Lease) -> Run | None:
        run = self._database.runs.get(lease.key)
        return run if run and (run.attempt, run.token) == (lease.attempt, lease.token) else None

    async def claim(
        self,
        requested: Sequence[Lease],
        *,
        owner: str,
        lease: timedelta,
        routes: Sequence[str],
        notified: Sequence[RunKey],
        available: float,
        of_workflows: bool,
    ) -> tuple[dict[RunKey, Claimed], set[int]]:
        self._database.answer()
        claimed = {}
        for wish in requested:
            run = self._database.runs.get(wish.key)
            if run is None or run.attempt != wish.attempt or run.key.partition in self._database.moved:
                continue
            if run.status is RunStatus.QUEUED or run.token == wish.token:
                run.status, run.token = RunStatus.RUNNING, wish.token
                claimed[run.key] = Claimed(
                    lease=wish, job_name=run.target, task={"test": {}}, retry_policy={"maxAttempts": 2, "initialSec": 60},
                    timeout=60, cancel_requested=run.cancel, lateness=0.0, is_poison=run.is_poison,
                    blocks_others=run.next_run_in is not None, next_run_in=run.next_run_in or 0.0,
                )  # fmt: skip
        return claimed, self._away(requested, claimed)

    async def current_messages(self, attempts: Mapping[RunKey, int]) -> dict[RunKey, Message]:
        return {}

    async def add_overflow(self, messages: Sequence[Message]) -> None:
        self._database.answer()
        self._database.overflow |= {message.key: message for message in messages}

    async def overflow_lines(self, queues: Collection[str]) -> dict[Line, datetime]:
        return {message.line: FRONT for message in self._database.overflow.values()}

    async def take_overflow(self, counts: Mapping[Line, int], since: Mapping[Line, datetime]) -> list[Taken]:
        self._database.answer()
        stored = self._database.overflow
        taken = [
            m
            for line, count in counts.items()
            for m in [m for m in stored.values() if m.line == line][:count]
        ]
        return [Taken(stored.pop(message.key), FRONT, FRONT, "") for message in taken]

    async def delete_overflow(self, taken: Sequence[Taken]) -> None:
        pass

    def _away(self, requested: Iterable[Lease], written: Iterable[RunKey]) -> set[int]:
        return {lease.key.partition for lease in requested if lease.key not in written} & self._database.moved

    async def start_poison_run(self, lease: Lease) -> bool:
        self._database.answer()
        return self._held(lease) is not None

    async def renew(self, held: Sequence[Lease], *, lease: timedelta) -> tuple[dict[RunKey, bool], set[int]]:
        self._database.answer()
        alive = {run_lease.key: run.cancel for run_lease in held if (run := self._held(run_lease))}
        return alive, self._away(held, alive)

    async def finish(self, results: Sequence[Result]) -> tuple[dict[RunKey, RunStatus], set[int]]:
        self._database.answer()
        if self._database.moved & {result.lease.key.partition for result in results}:
            raise PartitionMovedError("the partition is not in this shard")
        if any(map(self._database.refuses, results)):
            raise ValueError("invalid byte sequence")
        written = {}
        for result in results:
            if run := self._held(result.lease):
                run.results.append(result)
                run.token, run.status = None, STATUS.get(result.ending, RunStatus.SCHEDULED)
                written[run.key] = run.status
        return written, set()

    def has(self, partition: int) -> bool:
        return self._shards.shard_of(partition) == self.shard

    def is_moving(self, partition: int) -> bool:
        return False

    def partitions(self) -> frozenset[int]:
        return self._shards.partitions_of(self.shard)

    async def refresh_locations(self) -> None:
        pass

    async def refresh_if_moving(self, partitions: Iterable[int]) -> bool:
        return False

    is_failing = False

    async def pause(self) -> None:
        await asyncio.sleep(0)  # noqa: TID251  # yields to the loop

    async def close(self) -> None:
        pass


class ScriptedRunner(Runner):
    """Runner that applies `script` to each attempt; `running` holds the attempts in progress."""

    def __init__(self) -> None:
        self.running: list[Attempt] = []
        self.most = 0
        self.script: Callable[[Attempt], Any] = lambda _: Succeeded()
        self.changed = asyncio.Event()

    async def run(self, attempt: Attempt) -> Outcome:
        self.running.append(attempt)
        self.most = max(self.most, len(self.running))
        self.changed.set()
        try:
            outcome = self.script(attempt)
            return await outcome if asyncio.iscoroutine(outcome) else outcome
        finally:
            self.running.remove(attempt)


class Scene:
    """A worker with its loops running: `queue` makes a run with its message, `until` waits for a condition."""

    def __init__(self, slots: int = 10, **settings: Any) -> None:
        self.consumer, self.database, self.runner = Consumer(), Database(), ScriptedRunner()
        acks = Acknowledgements()
        acks.attach(self.consumer)
        self.settings = Settings(database_url="postgresql://nowhere/", **settings)
        self.observer = AttemptObserver()
        worker = WorkerContext(
            settings=self.settings,
            worker_id="w",
            queues=["tocsin.default"],
            acks=acks,
            observer=self.observer,
            secrets=SecretCache(self.settings.shards, Keyring(())),
            open_store=lambda shard, shards: MemoryStore(shard, shards, self.database),
        )
        self.group = SlotGroup(worker, "", Attempts(Admission(slots)), {"test": self.runner})
        self.path = self.group.paths[0]
        self._tag = 0

    def queue(self, count: int = 1, **run: Any) -> list[Run]:
        """Runs that a node has sent, with their messages."""
        runs = [Run(key=RunKey(uuid4(), 1), **run) for _ in range(count)]
        for run_ in runs:
            self.database.runs[run_.key] = run_
            self.deliver(run_)
        return runs

    def deliver(self, run: Run, *, ago: float = 0.0) -> int:
        """A message for the run's attempt; returns its tag."""
        self._tag += 1
        message = self.consumer.message(self._tag)
        message.delivery_info = {"routing_key": "tocsin.default"}
        self.path.claimer.add(
            Delivery(
                message=message,
                key=run.key,
                attempt=run.attempt,
                target=run.target,
                arrived=monotonic() - ago,
            )
        )
        return self._tag

    @property
    def answers(self) -> dict[int, str]:
        """The answer to each message so far."""
        self.consumer.turn()
        return dict(self.consumer.sent)

    @asynccontextmanager
    async def working(self) -> Any:
        loops = [
            asyncio.create_task(loop)
            for loop in (self.path.claimer.claim_forever(), self.path.finisher.finish_forever())
        ]
        try:
            yield self
        finally:
            for loop in loops:
                loop.cancel()
            await asyncio.gather(*loops, return_exceptions=True)

    async def until(self, condition: Callable[[], Any]) -> None:
        """Wait until the condition holds, checking it after each iteration of the event loop."""
        async with asyncio.timeout(PATIENCE):
            while not condition():  # noqa: ASYNC110  # depends on several objects, all on this loop
                await asyncio.sleep(0)  # noqa: TID251  # yields to the loop

    async def ended(self, *runs: Run) -> None:
        await self.until(lambda: all(run.results for run in runs) and not len(self.group.attempts))
