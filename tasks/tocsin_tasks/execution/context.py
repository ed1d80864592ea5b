"""Parts of the worker and of a slot group that claimer, dispatcher and finisher use."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from tocsin.config.queues import own_kind
from tocsin.config.settings import Settings
from tocsin.store.shards import Shard, ShardMap
from tocsin.workflows.catalog import Catalog
from tocsin_tasks.execution.attempts import Attempt, Attempts
from tocsin_tasks.execution.observer import AttemptObserver
from tocsin_tasks.execution.run_store import RunStore
from tocsin_tasks.execution.secret_cache import SecretCache
from tocsin_tasks.messages.acknowledgements import Acknowledgements
from tocsin_tasks.messages.strategy import Delivery


@dataclass(frozen=True, kw_only=True)
class WorkerContext:
    """Parts of a worker process that all its slot groups share."""

    settings: Settings
    worker_id: str
    queues: Sequence[str]  # all that it consumes
    acks: Acknowledgements
    observer: AttemptObserver
    secrets: SecretCache
    catalog: Catalog = field(default_factory=Catalog)
    poison_run: asyncio.Lock = field(default_factory=asyncio.Lock)  # held while one is executed
    has_peers: asyncio.Event = field(default_factory=asyncio.Event)  # set while other workers are registered
    open_store: Callable[[Shard, ShardMap], RunStore] = RunStore

    def queues_of(self, kind: str) -> frozenset[str]:
        """Return the queues of a group of slots; the empty kind has all that are not separate."""
        return frozenset(queue for queue in self.queues if own_kind(queue) == kind)


class GroupContext(Protocol):
    """Slot group as the loops of its shards see it."""

    worker: WorkerContext
    settings: Settings
    kind: str
    queues: frozenset[str]
    attempts: Attempts
    available_since: float

    def claim(self, delivery: Delivery) -> None:
        """Pass a message to the claimer of the shard that has its run now."""

    def finish(self, attempt: Attempt) -> None:
        """Pass an attempt that has ended to the finisher of the shard that has its run now."""
