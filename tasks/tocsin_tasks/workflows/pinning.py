"""Decide which release executes a workflow. Without TOCSIN_RELEASE nothing is read, assigned or passed on.

A workflow without a release goes to the first of its candidates (`tocsin.model.release`), whose worker pins it before
it stores an event. A history or arguments that do not fit there are offered to the other candidates in turn.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from math import inf

import psycopg
from msgspec.structs import replace

from tocsin import clock
from tocsin.config.queues import app_release
from tocsin.config.settings import Settings
from tocsin.errors import ShardUnavailableError
from tocsin.model.release import BUILT_IN, REFRESH_SECONDS, Release, Releases, StoredArguments, Work
from tocsin.model.tasks.celery_task import is_step_of_canvas
from tocsin.model.tasks.task_kinds import ACTIVITY, WORKFLOW
from tocsin.store.attempts.records import Claimed
from tocsin.store.cluster import releases
from tocsin.store.shards import connect
from tocsin.store.shards.async_connections import Connection
from tocsin.store.shards.shard_connection import ShardConnection
from tocsin.store.workflows.ended import QUERY_ENDED
from tocsin.store.workflows.workflow_tasks import ChildRun
from tocsin.workflows import definitions
from tocsin.workflows.catalog import Catalog
from tocsin.workflows.team_code.sources import local_sources
from tocsin.workflows.values.parameter_forms import parameters_of

logger = logging.getLogger(__name__)
REGISTER_SECONDS = 60.0
OUTAGE_SECONDS = 15.0  # between two reads while the first shard is unavailable


class OtherReleaseError(Exception):
    """Workflow that another release must execute."""

    def __init__(self, release: str) -> None:
        super().__init__(f"it belongs to the release {release}")
        self.release = release


class Placement:
    """Decisions about releases in one workflow task. `own` is None for a workflow that this worker does not pin."""

    def __init__(self, claimed: Claimed, registered: Releases, settings: Settings, catalog: Catalog) -> None:
        self._catalog = catalog
        self._claimed = claimed
        self._releases = registered
        self._has_celery_app = bool(settings.celery_app)
        task = claimed.task[WORKFLOW]
        self._is_query = task["name"] == QUERY_ENDED
        self._work = Work(
            task["args"][1] if self._is_query else task["name"], claimed.pool, claimed.namespace
        )
        self._values: StoredArguments | None = None  # of the chapter, once it is read
        own = registered.get(settings.release)
        self.own = own if own and (claimed.release or registered.having(self._work)) else None
        self.is_open = (
            self.own is not None and not claimed.is_pinned
        )  # another release may still get the workflow

    def admit(self, first_event: StoredArguments) -> None:
        """Raise OtherReleaseError unless this release is the one to try the chapter of this first event."""
        if self.own is None or not self.is_open:
            return
        self._work = self._work._replace(function=first_event.get("name") or self._work.function)
        self._values = first_event
        best = next(self._candidates(), self.own)
        if best is self.own or (self._claimed.release and self.own in self._candidates()):
            return
        if self._releases.is_current(self.own) and self.own.has(self._work):
            _log_refusal(
                self._work.function, self.own.name, self.own.misfit(self._work.function, first_event)
            )
        raise OtherReleaseError(best.name)

    def fallback(self) -> str | None:
        """Return the next release with workers, for a workflow that does not fit this one."""
        if not self.is_open:
            return None
        candidates = list(self._candidates())
        if self.own not in (candidates if self._claimed.release else candidates[:1]):
            return None
        return next(
            (other.name for other in candidates[candidates.index(self.own) + 1 :] if other.workers), None
        )

    def successor(self, values: StoredArguments) -> str | None:
        """Return the release that executes the next chapter, if that is another one; any thread."""
        own = self.own
        function = self._work.function
        current = next(iter(self._releases.having(self._work)), own)
        if own is None or current is None or current is own:
            return None
        if not (current.workers or self._releases.is_current(current)):
            return None
        # Arguments that its own parameters do not describe either are no reason to stay.
        problem = None if own.misfit(function, values) else current.misfit(function, values)
        if function in own.parameters and function in current.parameters:
            problem = problem or current.parameters[function].moved(own.parameters[function], values)
        if problem:
            _log_refusal(function, current.name, problem)
            return None
        return current.name

    def inherited_by(self, child: ChildRun) -> ChildRun:
        """Return a run with the release of its workflow, if that has its code, or with that of its Celery app."""
        ((kind, task),) = child.definition["task"].items()
        if is_step_of_canvas(child.definition["task"]):
            # Without an app in this worker, the app of the step may have no worker of its own.
            release = app_release((self._has_celery_app and task["app"]) or "")
            return replace(child, definition=child.definition | {"release": release})
        if self.own is None or kind not in (ACTIVITY, WORKFLOW):
            return child
        # Also of the other releases, because some workers of this one may not have started yet.
        application = self._releases.related(self.own)
        has_code = any(
            task["name"] in (release.activities if kind == ACTIVITY else release.functions)
            for release in application
        )
        pool = child.definition.get("pool")
        has_pool = pool is None or any(pool in release.pools for release in application)
        if has_pool and (has_code or self._has_code(kind, task["name"])):
            return replace(child, definition=child.definition | {"release": self.own.name})
        return child

    def _has_code(self, kind: str, name: str) -> bool:
        """Return whether this worker has a function, which a workflow may have defined after the registration."""
        return self._catalog.has_activity(name) if kind == ACTIVITY else _is_own(name, self._catalog)

    def _candidates(self) -> Iterator[Release]:
        # A query does not wait for a release without workers.
        candidates = self._releases.candidates(self._work, self._values)
        return (release for release in candidates if release.workers or not self._is_query)


@lru_cache(maxsize=1000)  # logs each refusal once
def _log_refusal(function: str, release: str, problem: str | None) -> None:
    logger.warning(
        "arguments_refused workflow=%s release=%s: %s; such workflows stay on their release",
        function,
        release,
        problem,
    )


class ReleaseDirectory:
    """Registration of this worker's release, and its view of all releases."""

    def __init__(self, settings: Settings, catalog: Catalog) -> None:
        self._settings = settings
        self._catalog = catalog
        shard = settings.shards.shards[0]
        self._connection = ShardConnection(shard.dsn, shard.name)
        # Read once, since a deployment may replace the files.
        self._registration = registration_of(settings, catalog) if settings.release else None
        self._lock = asyncio.Lock()
        self._releases = Releases()
        self._valid_until = self._registered_until = -inf

    async def register_forever(self) -> None:
        """Keep the release registered, also while the worker is idle. Raises InvalidError if its name is in use."""
        try:
            while True:
                with suppress(ShardUnavailableError):
                    await self._refresh()
                await asyncio.sleep(REGISTER_SECONDS if self._releases.ranked else 1)
        finally:
            await self._connection.close()

    async def placement(self, claimed: Claimed) -> Placement:
        """Return the releases for a claimed workflow. Raises ShardUnavailableError if they were never read."""
        if self._registration:
            await self._refresh()
        return Placement(claimed, self._releases, self._settings, self._catalog)

    async def _refresh(self) -> None:
        async with self._lock:
            if (now := clock.monotonic()) < self._valid_until:
                return
            try:
                self._releases = await self._connection.run(self._read)
                self._valid_until = now + REFRESH_SECONDS
            except ShardUnavailableError:
                if not self._releases.ranked:
                    raise
                # Workflows of the other shards continue, and no release can be activated meanwhile.
                self._valid_until = clock.monotonic() + OUTAGE_SECONDS

    async def _read(self, conn: Connection) -> Releases:
        registered = await releases.read_async(conn, self._releases)
        if registered.get(self._settings.release) and clock.monotonic() < self._registered_until:
            return registered
        assert self._registration is not None
        await asyncio.to_thread(register, self._settings, self._registration)
        self._registered_until = clock.monotonic() + REGISTER_SECONDS
        return await releases.read_async(conn, registered)


def registration_of(settings: Settings, catalog: Catalog) -> releases.Registration:
    """Return the part of its release that this worker executes."""
    workflows = {
        name: parameters_of(workflow.function)
        for name, workflow in definitions.workflows.items()
        if _is_own(name, catalog)
    }
    activities = [name for name in list(definitions.activities) if catalog.has_activity(name)]
    return releases.Registration(
        settings.release, settings.pool_names, settings.served_teams, workflows, local_sources(), activities
    )


def register(settings: Settings, registration: releases.Registration) -> None:
    """Register a worker's release. Raises InvalidError if its name is in use, ShardUnavailableError."""
    shard = settings.shards.shards[0]
    try:
        with connect(shard.url) as conn:
            is_extended = releases.register(conn, registration)
    except psycopg.Error as error:
        raise ShardUnavailableError(f"shard {shard.name} cannot be reached: {error}") from error
    if is_extended:
        time.sleep(REFRESH_SECONDS)  # until the other workers send the release's calls to this one


def _is_own(function: str, catalog: Catalog) -> bool:
    return catalog.has_workflow(function) and not function.startswith(BUILT_IN)
