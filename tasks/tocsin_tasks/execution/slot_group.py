"""Group of slots for one kind of attempts, with the path of its runs through each shard.

A worker has one group for the calls that it makes, and others for containers, workflows and activities: long
containers take no slots from calls, and an unavailable engine only stops containers.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

from tocsin import clock
from tocsin.ids import parse_run_id
from tocsin.model.tasks.task_kinds import WORKFLOW
from tocsin.store.cluster.workers import MAX_SLOT_HOLDERS, SlotHolder
from tocsin.store.shards import Shard
from tocsin.store.shards.wakeups import OVERFLOW_CHANNEL, START_CHANNEL
from tocsin_tasks.execution.attempts import Attempt, Attempts
from tocsin_tasks.execution.claimer import Claimer
from tocsin_tasks.execution.context import WorkerContext
from tocsin_tasks.execution.dispatcher import Dispatcher
from tocsin_tasks.execution.finisher import Finisher
from tocsin_tasks.execution.heartbeat import Heartbeat
from tocsin_tasks.execution.pg_listener import CANCEL_CHANNEL, Notification, StartShare
from tocsin_tasks.execution.runner import Runner
from tocsin_tasks.messages.strategy import Delivery


class ShardPath:
    """Path of one shard's runs: claim, heartbeat and finish, which do not wait for each other."""

    def __init__(self, group: SlotGroup, shard: Shard) -> None:
        self.shard = shard
        self._stores = [group.worker.open_store(shard, group.settings.shards) for _ in range(3)]
        claims, results, heartbeats = self._stores
        self.claimer = Claimer(group, group.dispatcher, claims)
        self.finisher = Finisher(group, results, self.claimer.has_backlog)
        self.heartbeat = Heartbeat(group.attempts, heartbeats, group.settings)

    async def close(self) -> None:
        """Close the connections."""
        for store in self._stores:
            await store.close()


class SlotGroup:
    """Slots with their paths; used on the executor's loop."""

    def __init__(
        self, worker: WorkerContext, kind: str, attempts: Attempts, runners: Mapping[str, Runner]
    ) -> None:
        """Serve the worker's queues of this kind; the empty kind has all that are not separate."""
        self.worker = worker
        self.settings = worker.settings
        self.attempts = attempts
        self.dispatcher = Dispatcher(worker, runners)
        self.starts = StartShare()
        self.available_since = clock.monotonic()  # older runs may have waited in an outage of their pool
        self.kind = kind
        self.queues = worker.queues_of(kind)
        self._is_cordoned = False
        self._paths = {shard.name: ShardPath(self, shard) for shard in self.settings.shards.shards}
        self.paths = list(self._paths.values())

    def path_of(self, partition: int) -> ShardPath:
        """Return the path of the shard that has this partition."""
        return self._paths[self.settings.shards.shard_of(partition).name]

    def claim(self, delivery: Delivery) -> None:
        """Pass a message to the claimer of the shard that has its run now."""
        self.path_of(delivery.key.partition).claimer.add(delivery)

    def finish(self, attempt: Attempt) -> None:
        """Pass an attempt that has ended to the finisher of the shard that has its run now."""
        self.attempts.admission.set_target(attempt.slot, "")
        self.path_of(attempt.key.partition).finisher.add(attempt)

    def claim_loops(self) -> list[Coroutine[Any, Any, None]]:
        """Return the loops that start attempts; a drain ends them first."""
        return [path.claimer.claim_forever() for path in self.paths]

    def support_loops(self) -> list[Coroutine[Any, Any, None]]:
        """Return the loops that attempts in progress need."""
        return [
            *(path.finisher.finish_forever() for path in self.paths),
            *(path.heartbeat.beat_forever() for path in self.paths),
        ]

    def handlers(self, shard: Shard) -> dict[str, Callable[[str], None]]:
        """Return the channels of a shard to listen on, with their handlers."""
        path = self._paths[shard.name]
        handlers: dict[str, Callable[[str], None]] = {
            CANCEL_CHANNEL: path.heartbeat.cancel_notified,
            OVERFLOW_CHANNEL: path.claimer.overflow_notified,
        }
        if self.kind == WORKFLOW and self.queues:
            handlers[START_CHANNEL] = self._start_notified
        return handlers

    def _start_notified(self, text: str) -> None:
        """Claim new runs before their messages arrive, if this worker serves their queue and has free slots."""
        queue, *runs = text.split(" ")
        free = 0 if self._is_cordoned else self.attempts.admission.room(queue, self.kind)
        if queue in self.queues and free and self.starts.accept():
            for key in filter(None, map(parse_run_id, runs[:free])):
                message = Notification(queue)
                self.claim(Delivery(message=message, key=key, attempt=1, kind=self.kind, notified=True))

    def adopt(self, attempt: Attempt, work: asyncio.Task[None]) -> None:
        """Add an attempt that has begun without a message; it has its slot. Its end is stored as usual."""
        self.attempts.add(attempt)
        work.add_done_callback(lambda _: self.finish(attempt))

    def slot_holders(self) -> list[SlotHolder]:
        """Return the targets that have the most slots."""
        counts = Counter((a.slot.target, a.claimed.namespace) for a in self.attempts.all() if a.slot.target)
        return [
            SlotHolder(target=target, team=team, kind=self.kind, slots=slots)
            for (target, team), slots in counts.most_common(MAX_SLOT_HOLDERS)
        ]

    def cordon(self, cordoned: bool) -> None:
        """Stop or resume accepting new runs."""
        self._is_cordoned = cordoned
        # First, so that the returned messages go to other workers.
        self.worker.acks.set_consuming(self.queues, consume=not cordoned)
        for path in self.paths:
            path.claimer.cordon(cordoned)

    async def close(self) -> None:
        """Close the connections."""
        for path in self.paths:
            await path.close()
