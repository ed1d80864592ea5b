"""Decide which release executes a workflow. Without TOCSIN_RELEASE nothing is read, assigned or passed on.

A workflow without a release goes to the current one, whose worker pins it before it stores an event. A history that
does not fit there, as after a repair, is offered to the other releases in turn.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from math import inf

from msgspec.structs import replace

from tocsin import clock
from tocsin.config.queues import app_release
from tocsin.config.settings import Settings
from tocsin.config.task_kinds import ACTIVITY, WORKFLOW
from tocsin.errors import ShardUnavailableError
from tocsin.model.celery_task import is_step_of_canvas
from tocsin.model.release import BUILT_IN, REFRESH_SECONDS, Releases
from tocsin.store.attempts.records import Claimed
from tocsin.store.cluster import releases
from tocsin.store.shards.async_connections import Connection
from tocsin.store.shards.shard_connection import ShardConnection
from tocsin.store.workflows.ended import QUERY_ENDED
from tocsin.store.workflows.workflow_tasks import ChildRun
from tocsin.workflows import definitions
from tocsin.workflows.sources import local_sources

REGISTER_SECONDS = 60.0
OUTAGE_SECONDS = 15.0  # between two reads while the first shard is unavailable


@dataclass(frozen=True, slots=True, kw_only=True)
class Placement:
    """Releases that matter to one workflow task; all None for a workflow that this worker does not pin."""

    own: str | None = None
    successor: str | None = None  # the current release, if it is another one
    fallback: str | None = None  # gets the workflow if its history does not fit
    pools: frozenset[str] = frozenset()  # in which the application has workers with a release
    has_celery_app: bool = False  # otherwise the Celery app of a step may have no worker of its own

    def inherited_by(self, child: ChildRun) -> ChildRun:
        """Return a run with the release of its workflow, if that has its code, or with that of its Celery app."""
        ((kind, task),) = child.definition["task"].items()
        if is_step_of_canvas(child.definition["task"]):
            release = app_release((self.has_celery_app and task["app"]) or "")
            return replace(child, definition=child.definition | {"release": release})
        has_code = (kind == ACTIVITY and task["name"] in definitions.activities) or (
            kind == WORKFLOW and _is_own(task["name"])
        )
        if self.own is None or not has_code or child.definition.get("pool") not in (None, *self.pools):
            return child
        return replace(child, definition=child.definition | {"release": self.own})


class ReleaseDirectory:
    """Registration of this worker's release, and its view of all releases."""

    def __init__(self, settings: Settings) -> None:
        self._name, self._pools = settings.release, settings.pool_names
        shard = settings.shards.shards[0]
        self._connection = ShardConnection(shard.dsn, shard.name)
        self._sources: list[str] = []  # read once, since a deployment may replace the files
        self._unpinned = Placement(has_celery_app=bool(settings.celery_app))
        self._lock = asyncio.Lock()
        self._releases = Releases()
        self._valid_until = self._registered_until = -inf

    async def register_forever(self) -> None:
        """Keep the release registered, also while the worker is idle."""
        try:
            while True:
                with suppress(ShardUnavailableError):
                    await self._refresh()
                await asyncio.sleep(REGISTER_SECONDS if self._releases.ranked else 1)
        finally:
            await self._connection.close()

    async def placement(self, claimed: Claimed) -> Placement:
        """Return the releases for a claimed workflow. Raises ShardUnavailableError if they were never read."""
        if not self._name:
            return self._unpinned
        await self._refresh()
        task = claimed.task[WORKFLOW]
        function = task["args"][1] if task["name"] == QUERY_ENDED else task["name"]
        own, candidates = self._releases.get(self._name), self._releases.having(function, claimed.pool)
        if own is None or not (candidates or claimed.release):
            return self._unpinned
        return Placement(
            has_celery_app=self._unpinned.has_celery_app,
            own=own.name,
            successor=candidates[0].name if candidates and candidates[0] is not own else None,
            fallback=self._releases.fallback(own.name, function, claimed.pool),
            pools=frozenset(pool for release in self._releases.related(own) for pool in release.pools),
        )

    async def _refresh(self) -> None:
        async with self._lock:
            if (now := clock.monotonic()) < self._valid_until:
                return
            try:
                self._releases, self._valid_until = (
                    await self._connection.run(self._read),
                    now + REFRESH_SECONDS,
                )
            except ShardUnavailableError:
                if not self._releases.ranked:
                    raise
                # Workflows of the other shards continue, and no release can be activated meanwhile.
                self._valid_until = clock.monotonic() + OUTAGE_SECONDS

    async def _read(self, conn: Connection) -> Releases:
        registered = await releases.read_async(conn)
        if registered.get(self._name) and clock.monotonic() < self._registered_until:
            return registered
        self._sources = self._sources or local_sources()
        await releases.register(
            conn, self._name, self._pools, [*filter(_is_own, definitions.workflows)], self._sources
        )
        self._registered_until = clock.monotonic() + REGISTER_SECONDS
        return await releases.read_async(conn)


def _is_own(function: str) -> bool:
    return function in definitions.workflows and not function.startswith(BUILT_IN)
