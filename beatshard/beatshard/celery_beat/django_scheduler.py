"""`celery -A proj beat -S beatshard.DjangoScheduler`: the tasks of django-celery-beat, with any number of beats.

Works like `beatshard.Scheduler`, but creates the jobs from the rows of `PeriodicTask`, which are read every 2 s
(`django_synchronize`). Firing needs no Django database: while that is unreachable, the jobs continue.

At shutdown it waits until all due tasks have been sent, and writes the last runs into the table, so that celery beat
can take over. If a signal interrupts a pass, the last pass runs after that one has ended.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from contextlib import suppress
from typing import Any

from prometheus_client import Gauge
from sqlalchemy import text
from sqlalchemy.exc import SQLAlchemyError

from beatshard.celery_beat.scheduler import BeatError, Scheduler, copies_of, zone_of
from tocsin import clock
from tocsin.clock import monotonic
from tocsin.errors import TocsinError
from tocsin.store.shards import engine_for

try:
    from django.core.exceptions import AppRegistryNotReady, ImproperlyConfigured
    from django.db import Error
except ImportError as error:
    raise ImportError("DjangoScheduler needs Django and django-celery-beat: install both") from error

log = logging.getLogger(__name__)
_DJANGOS = text("SELECT to_regclass('django_migrations') IS NOT NULL")
_PAUSE = 2.0  # seconds between two passes
_MAX_PAUSE = 30.0
_SHARE = 20  # the pause is this multiple of the reading time
_READS = 3  # the fastest of these last reads counts: a slow one has probably waited for a lock
_SLOW_READ = 5.0  # seconds
_LAST_PASS = Gauge(
    "tocsin_beat_rows_copied_timestamp_seconds",
    "Time when this beat last copied the tasks of django-celery-beat.",
)
_START = 600.0  # seconds to wait for another beat's first copy
_END = 10.0  # seconds to wait for the passes of other beats, and for unsent tasks


class DjangoScheduler(Scheduler):
    """Scheduler of the tasks in django-celery-beat's tables."""

    _runs_django_tasks = True
    _passing = False  # for the whole process: a signal handler may run in the middle of a pass

    def __init__(self, app: Any, *args: Any, **kwargs: Any) -> None:
        self._copier: Any = None
        self._readings = deque([0.0], maxlen=_READS)  # seconds
        self._last_pass_due = False
        self._passed_at = 0.0
        super().__init__(app, *args, **kwargs)

    def setup_schedule(self) -> None:
        """Prepare as the base class does, and plan the last pass."""
        super().setup_schedule()
        self._last_pass_due = True

    def _check_databases(self) -> None:
        for shard in self._settings.shards.shards:
            # The base class reports errors.
            with (
                suppress(SQLAlchemyError),
                engine_for(shard.url).connect() as conn,
            ):
                if conn.execute(_DJANGOS).scalar():
                    raise BeatError(
                        "TOCSIN_DATABASE_URL is the database of a Django project; "
                        "create a separate one for tocsin, for example on the same server"
                    )
        super()._check_databases()

    def close(self) -> None:
        """Shut down in order, after due tasks have been sent and written into the table."""
        self._stop_node()
        if self._last_pass_due and not DjangoScheduler._passing:
            self._last_pass_due = False
            try:
                self._wait_until_sent()
                self._stop_sender()
                self._pass(_END)
            except (TocsinError, SQLAlchemyError) as error:
                log.error("django_runs_not_written error=%s: start and stop a beat to write them", error)
        if not DjangoScheduler._passing:
            self._stop_sender()
            self._leave_roster()

    def _synchronize(self) -> None:
        # A pass would slow the sending down, which reads the rows of its tasks itself.
        if self._sender and self._sender.has_backlog() and monotonic() < self._passed_at + _MAX_PAUSE:
            return
        self._pass(0 if self._copier else _START)
        self._passed_at = monotonic()
        self._synchronize_at = monotonic() + min(max(_PAUSE, _SHARE * min(self._readings)), _MAX_PAUSE)

    def _pass(self, wait: float) -> None:
        """Copy rows and runs once. Raises BeatError for errors of Django, and the errors of the shards."""
        copier = self._copier or self._new_copier()
        first = self._copier is None
        is_changed = copies_of(self.app.conf.beat_schedule or {}) != self._entries
        DjangoScheduler._passing = True
        try:
            result = copier.run_once(wait, self._install if is_changed or self._takeover else None)
        except Error as error:
            reason = " ".join(str(error).split())
            raise BeatError(
                f"Django's database: {reason}; check DATABASES, and run manage.py migrate"
            ) from error
        finally:
            DjangoScheduler._passing = False
        self._copier = copier
        if result is None:
            return
        _LAST_PASS.set_to_current_time()
        self._readings.append(copier.reading)
        if copier.reading > _SLOW_READ:
            log.warning("django_read_slow seconds=%.0f: a table is locked, or very large", copier.reading)
        if first or result.created or result.changed or result.removed:
            log.info(
                "django_tasks_copied app=%s created=%d changed=%d removed=%d kept=%d",
                copier.project.app,
                result.created,
                result.changed,
                result.removed,
                result.kept,
            )

    def _new_copier(self) -> Any:
        try:  # the models need a configured project
            from beatshard.celery_beat.django_jobs import Project
            from beatshard.celery_beat.django_synchronize import Copier
        except (ImproperlyConfigured, AppRegistryNotReady, RuntimeError) as error:
            reason = str(error).rstrip(".")
            raise BeatError(
                f"{reason}; set DJANGO_SETTINGS_MODULE, and add django_celery_beat to INSTALLED_APPS"
            ) from error
        project = Project.of_app(self.app, zone_of(self.app))
        return Copier(shards=self._settings.shards, namespace=self._settings.namespace, project=project)

    def _install(self) -> None:
        """Write the app's entries at the start, and later those that it or an ended newer beat has changed."""
        from beatshard.celery_beat.django_entries import entries_of, install, remove

        entries = copies_of(self.app.conf.beat_schedule or {})
        names = entries_of(self.app).keys()
        overwritten = self._takeover.written if self._takeover else {}
        earlier = self._entries
        unchanged = (
            set() if earlier is None else {name for name in names if entries.get(name) == earlier.get(name)}
        )
        written = install(self.app, unchanged - overwritten.keys())
        remove({name for name, is_created in overwritten.items() if is_created} - names)
        if self._roster is not None:
            self._roster.written = written | self._roster.written
            self._roster.renew()
        self._entries = entries
        self._complete_takeover()

    def _wait_until_sent(self) -> None:
        from beatshard.celery_beat.django_state import has_unsent

        settings = self._settings
        name = self.app.main or "celery"
        until = clock.now()
        deadline = monotonic() + _END
        while has_unsent(settings.shards, settings.namespace, name, until):
            if monotonic() > deadline:
                log.warning("django_tasks_unsent: the next beat of tocsin sends them")
                return
            threading.Event().wait(0.1)
