"""Sleeping workflows in a worker's memory, limited in number and in bytes.

A workflow is added before its last task is committed, and is used only after that commit was confirmed. The history
alone cannot show a failed commit, because a task may create runs without adding an event.

Another worker can continue and end a cached workflow. Each one is therefore looked up at growing intervals. Its size
is that of its history until the first look-up, which also measures its variables: busy workflows cost neither.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict, defaultdict
from collections.abc import Callable
from dataclasses import dataclass

from tocsin import clock
from tocsin.errors import ShardUnavailableError
from tocsin.ids import RunKey
from tocsin.workflows.engine.execution import Execution
from tocsin_tasks.workflows.journal import Journal
from tocsin_tasks.workflows.workflow_code import WorkflowCode

logger = logging.getLogger(__name__)
MAX_WORKFLOWS = 5000
MAX_BYTES = 256 * 1024 * 1024
MIN_CHECK_SECONDS = 1.0
MAX_CHECK_SECONDS = 300.0
MAX_CHECKS = 500  # in one sweep, for each shard


@dataclass(slots=True)
class _Entry:
    workflow: Execution
    size: int
    check_at: float
    checks: int = 0
    is_confirmed: bool = False

    def confirm(self) -> None:
        self.is_confirmed = True


class WorkflowCache:
    """Cache that evicts the least recently used workflow. Used on the executor's loop."""

    def __init__(self, code: WorkflowCode, journal_of: Callable[[RunKey], Journal]) -> None:
        self._code = code
        self._journal_of = journal_of
        self._entries: OrderedDict[RunKey, _Entry] = OrderedDict()
        self._size = 0

    def take(self, key: RunKey) -> Execution | None:
        """Remove a workflow, and return it if the database has confirmed its state."""
        if (entry := self._entries.pop(key, None)) is None:
            return None
        self._size -= entry.size
        if entry.is_confirmed:
            return entry.workflow
        self._code.discard(entry.workflow)
        return None

    def put(self, key: RunKey, workflow: Execution) -> Callable[[], None]:
        """Add a workflow, and evict others if the cache is full; return the function that confirms its commit."""
        self._evict(key)
        entry = self._entries[key] = _Entry(
            workflow, workflow.chapter_bytes, clock.monotonic() + MIN_CHECK_SECONDS
        )
        self._grow(workflow.chapter_bytes)
        return entry.confirm

    async def sweep_forever(self) -> None:
        """Sweep until cancelled."""
        while True:
            await asyncio.sleep(MIN_CHECK_SECONDS)
            try:
                await self.sweep(clock.monotonic())
            except Exception:
                logger.exception("workflow_cache_sweep_failed")

    async def sweep(self, now: float) -> None:
        """Look up the workflows that are due: evict the ended ones, and measure the new ones."""
        due: dict[Journal, dict[RunKey, _Entry]] = defaultdict(dict)
        for key, entry in self._entries.items():
            if entry.check_at <= now and len(entries := due[self._journal_of(key)]) < MAX_CHECKS:
                entries[key] = entry
                entry.checks += 1
                entry.check_at = now + min(MIN_CHECK_SECONDS * entry.checks**3, MAX_CHECK_SECONDS)
        for journal, entries in due.items():
            try:
                live = await journal.live_runs(list(entries))
            except ShardUnavailableError:
                live = set(entries)
            for key, entry in entries.items():
                if key not in live:
                    self._evict(key)
                elif entry.checks == 1 and self._entries.get(key) is entry:
                    await self._measure(key, entry)

    async def _measure(self, key: RunKey, entry: _Entry) -> None:
        size = await self._code.call(entry.workflow, entry.workflow.variable_bytes)
        if self._entries.get(key) is entry and size > entry.size:
            growth = size - entry.size
            entry.size = size
            self._grow(growth)

    def _grow(self, size: int) -> None:
        self._size += size
        # The newest workflow stays, since a large one is the most expensive to replay.
        while len(self._entries) > (1 if self._size > MAX_BYTES else MAX_WORKFLOWS):
            self._evict(next(iter(self._entries)))

    def _evict(self, key: RunKey) -> None:
        if (workflow := self.take(key)) is not None:
            self._code.discard(workflow)
