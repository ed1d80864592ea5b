"""Decides whether this process may send a Celery task: only its own app has the task's routes, serializer and broker.

The job of a beat entry and the step of a canvas name their app. Any other task belongs to the apps of its pool that
have a task of its name, or else, unless it names a queue, to those of its team. Apps of the run's team take
precedence over those of others.

A workflow worker with an app publishes a step to the queue of the step's app. Any other run reaches that queue
through the first worker that gets it.

An app counts only for the teams that its process serves. Other processes on the same broker do not send the tasks of
further teams to its queues.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from math import inf
from threading import Lock
from typing import Any

import psycopg
from celery import Celery

from tocsin import clock
from tocsin.config.queues import app_release, release_pool
from tocsin.config.settings import Settings
from tocsin.errors import ShardUnavailableError
from tocsin.store.attempts.records import Claimed
from tocsin.store.cluster import celery_apps
from tocsin.store.cluster.celery_apps import RegisteredApp
from tocsin.store.shards import connect
from tocsin_tasks.celery_tasks import destinations

log = logging.getLogger(__name__)
_CACHE_SECONDS = 5.0
_OUTAGE_CACHE_SECONDS = 60.0
DATABASE_ERRORS = (psycopg.Error, ShardUnavailableError)


class OtherWorkerError(Exception):
    """A task that only another app, or another version of this one, can send. `release` leads to its workers."""

    def __init__(self, message: str, release: str | None = None) -> None:
        super().__init__(message)
        self.release = release


class ForeignAppError(Exception):
    """A message for the workers of an app that does not serve the run's team."""


class AppDirectory:
    """Cached view of the registered apps. Used by several threads."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._lock = Lock()
        self._apps: list[RegisteredApp] | None = None
        self._served_pools: set[str] = set()
        self._expires_at = -inf
        self._broker = destinations.SHARED_BROKER
        self._destinations = self._tasks = frozenset[str]()

    def set_app(self, app: Celery, *, is_plain: bool) -> None:
        """Note the app through which this process sends."""
        self._broker = destinations.broker_of(app, self._settings)
        self._destinations = frozenset() if is_plain else destinations.of_app(app)
        self._tasks = frozenset(() if is_plain else app.tasks)

    def register(self, name: str) -> int:
        """Record that this process has its app; return the number of tasks. Raises DATABASE_ERRORS."""
        settings = self._settings
        tasks = frozenset(task for task in self._tasks if not task.startswith("celery."))
        app = RegisteredApp(
            settings.namespace, name, "", tasks, settings.served_teams, self._broker, self._destinations
        )
        with connect(settings.shards.shards[0].url) as conn:
            celery_apps.register(conn, app, settings.pool_names)
        self._expires_at = -inf
        return len(tasks)

    def check_message(self, team: str, options: Mapping[str, Any]) -> None:
        """Raise ForeignAppError if these arguments of kombu's `publish` reach the app of other teams."""
        names = destinations.of_message(options) - self._destinations
        tasks = {str((options.get("headers") or {}).get("task", ""))} - self._tasks - {""}
        if not names and not tasks:
            return
        # While the apps are unknown, `check` passes only the runs of this process's own team and app.
        apps = [app for app in self._registered() or () if app.broker == self._broker]
        for app in apps:
            if team in app.teams:
                names = names - app.destinations
                tasks = tasks - app.tasks
        for app in apps:
            if taken := names & app.destinations or tasks & app.tasks:
                raise ForeignAppError(
                    f"the queue or task {min(taken)!r} belongs to a Celery app "
                    f"that does not serve the team {team} (TOCSIN_TEAMS)"
                )

    def check(
        self,
        claimed: Claimed,
        own_app: str | None,
        task: str,
        *,
        app: str | None,
        has_task: bool,
        has_queue: bool,
    ) -> None:
        """Raise OtherWorkerError if this process must not send the task. `app` is the one that the run names."""
        namespace = self._settings.namespace
        is_own = app == own_app if app else has_task
        if is_own and claimed.namespace == namespace:
            return
        registered = self._registered()
        if app and not is_own and (claimed.beat_app or any(other.name == app for other in registered or ())):
            raise self._needs(claimed, app)
        if registered is None:
            raise OtherWorkerError(
                "the Celery apps of the other workers are unknown, because the first shard is unavailable"
            )
        apps = [
            other for other in registered if other.pool == claimed.pool and claimed.namespace in other.teams
        ]
        if app and is_own:
            owners = [other for other in apps if other.name == app]
        else:
            owners = [other for other in apps if task in other.tasks]
            if not owners and not has_queue:
                owners = [other for other in apps if other.namespace == claimed.namespace]
        owners = [other for other in owners if other.namespace == claimed.namespace] or owners
        if owners and not any((other.namespace, other.name) == (namespace, own_app) for other in owners):
            raise self._needs(claimed, owners[0].name, owners[0].namespace)

    def _needs(self, claimed: Claimed, app: str, namespace: str = "default") -> OtherWorkerError:
        team = "" if namespace == "default" else f" and TOCSIN_NAMESPACE={namespace}"
        release = app_release(app)
        is_shorter = release != claimed.release and release_pool(claimed.pool, release) in self._served_pools
        return OtherWorkerError(
            f"the task belongs to the Celery app {app!r}: "
            f"start its celery beat, or a worker with it in TOCSIN_CELERY_APP{team}",
            release if is_shorter else None,
        )

    def _registered(self) -> list[RegisteredApp] | None:
        with self._lock:
            if clock.monotonic() >= self._expires_at:
                seconds = _CACHE_SECONDS
                try:
                    with connect(self._settings.shards.shards[0].url) as conn:
                        self._apps, self._served_pools = (
                            celery_apps.recent(conn),
                            celery_apps.served_pools(conn),
                        )
                except DATABASE_ERRORS as error:
                    log.warning("celery_apps_read_failed error=%s", " ".join(str(error).split()))
                    seconds = _CACHE_SECONDS if self._apps is None else _OUTAGE_CACHE_SECONDS
                self._expires_at = clock.monotonic() + seconds
            return self._apps
