"""Decides whether this process may send a Celery task: only its own app has the task's routes, serializer and broker.

The job of a beat entry names its app. Any other task belongs to the apps of its pool that have a task of its name, or
else, unless it names a queue, to those of its team. Apps of the run's team take precedence over those of others.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from math import inf
from threading import Lock

import psycopg

from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.errors import ShardUnavailableError
from tocsin.store.attempts.records import Claimed
from tocsin.store.cluster import celery_apps
from tocsin.store.cluster.celery_apps import RegisteredApp
from tocsin.store.shards import connect

log = logging.getLogger(__name__)
_CACHE_SECONDS = 5.0
_OUTAGE_CACHE_SECONDS = 60.0
DATABASE_ERRORS = (psycopg.Error, ShardUnavailableError)


class AppDirectory:
    """Cached view of the registered apps. Used by several threads."""

    def __init__(self, settings: Settings) -> None:
        self._settings, self._lock = settings, Lock()
        self._apps: list[RegisteredApp] | None = None
        self._expires_at = -inf

    def register(self, name: str, tasks: Sequence[str]) -> None:
        """Record that this process has the app. Raises DATABASE_ERRORS."""
        settings = self._settings
        with connect(settings.shards.shards[0].url) as conn:
            celery_apps.register(conn, settings.namespace, name, tasks, settings.pool_names)
        self._expires_at = -inf

    def obstacle(
        self, claimed: Claimed, own_app: str | None, task: str, *, has_task: bool, has_queue: bool
    ) -> str | None:
        """Return why this process, whose app has this name, must not send the task; None if it may."""
        namespace = self._settings.namespace
        is_own = claimed.beat_app == own_app if claimed.beat_app else has_task
        if is_own and claimed.namespace == namespace:
            return None
        if claimed.beat_app and not is_own:
            return _needs(claimed.beat_app)
        if (registered := self._registered()) is None:
            return "the Celery apps of the other workers are unknown, because the first shard is unavailable"
        apps = [app for app in registered if app.pool == claimed.pool]
        if claimed.beat_app:
            owners = [app for app in apps if app.name == claimed.beat_app]
        else:
            owners = [app for app in apps if task in app.tasks]
            if not owners and not has_queue:
                owners = [app for app in apps if app.namespace == claimed.namespace]
        owners = [app for app in owners if app.namespace == claimed.namespace] or owners
        if not owners or any((app.namespace, app.name) == (namespace, own_app) for app in owners):
            return None
        return _needs(owners[0].name, owners[0].namespace)

    def _registered(self) -> list[RegisteredApp] | None:
        with self._lock:
            if clock.monotonic() >= self._expires_at:
                seconds = _CACHE_SECONDS
                try:
                    with connect(self._settings.shards.shards[0].url) as conn:
                        self._apps = celery_apps.recent(conn)
                except DATABASE_ERRORS as error:
                    log.warning("celery_apps_read_failed error=%s", " ".join(str(error).split()))
                    seconds = _CACHE_SECONDS if self._apps is None else _OUTAGE_CACHE_SECONDS
                self._expires_at = clock.monotonic() + seconds
            return self._apps


def _needs(app: str, namespace: str = "default") -> str:
    team = "" if namespace == "default" else f" and TOCSIN_NAMESPACE={namespace}"
    return (
        f"the task belongs to the Celery app {app!r}: "
        f"start its celery beat, or a worker with it in TOCSIN_CELERY_APP{team}"
    )
