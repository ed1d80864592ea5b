"""Removal of leftover containers: each worker cleans its own engine at intervals.

A container stays while an attempt in this process uses it, while its run waits for an attempt that may adopt it, and
while a worker on this engine has the run. It is removed when its run has ended, or when a worker on another engine
has the run. If the database does not know the run, the container stays: another installation may share the engine.

Weakness: while a worker's host is disconnected, its containers continue next to those of the attempts that replace
them on another engine, until a worker is back on that engine. If the run of a container waits for a worker, the
container's timeout is not enforced in the meantime.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from tocsin.errors import TocsinError
from tocsin.ids import RunKey
from tocsin.model.status import FINAL, RunStatus
from tocsin.store.attempts.leases import RunState
from tocsin.store.shards import ShardMap
from tocsin_tasks.containers import ending, spec
from tocsin_tasks.containers.engine import Engine
from tocsin_tasks.containers.watch import OWN_CONTAINERS
from tocsin_tasks.execution.run_states import read_states

logger = logging.getLogger(__name__)


def owner_of(worker: str, engine: str) -> str:
    """Return the name under which a worker on this engine holds leases."""
    return f"{worker}.{engine}"


def is_left_over(state: RunState | None, engine: str) -> bool:
    """Return whether a container on this engine is no longer needed, given the state of its run."""
    if state is None:
        return False
    if state.status in FINAL:
        return True
    return state.status is RunStatus.RUNNING and not (state.owner or "").endswith(f".{engine}")


class Janitor:
    """Janitor used on the executor's loop; `held` returns whether a run has an attempt in this process."""

    def __init__(
        self, engine: Engine, shards: ShardMap, *, held: Callable[[RunKey], bool], every: float
    ) -> None:
        self._engine = engine
        self._shards = shards
        self._held = held
        self._every = every

    async def clean_forever(self) -> None:
        """Clean immediately and at each interval, until cancelled."""
        while True:
            try:
                await self.clean()
            except TocsinError as error:
                logger.debug("containers_not_cleaned error=%s", error)
            await asyncio.sleep(self._every)

    async def clean(self) -> int:
        """Remove leftover containers and return their number.

        Raises EngineDownError, RefusedError, ShardUnavailableError.
        """
        listed = await self._engine.call(lambda client: client.containers(all=True, filters=OWN_CONTAINERS))
        containers = {
            run: item for item in listed if (run := _run_of(item)) is not None and not self._held(run)
        }
        removed = 0
        for run, state in (await read_states(self._shards, containers)).items():
            if is_left_over(state, self._engine.identity) and not self._held(run):
                container = containers[run]["Id"]
                logger.info("container_removed run_id=%s status=%s: its run has ended", run, state.status)
                await self._engine.call(partial(ending.remove, container=container, force=True))
                removed += 1
        return removed


def _run_of(item: Mapping[str, Any]) -> RunKey | None:
    return spec.run_of(item.get("Labels") or {})
