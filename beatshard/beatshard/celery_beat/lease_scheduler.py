"""`celery -A proj beat -S beatshard.LeaseScheduler`: the project's own scheduler class, with any number of beats.

The class runs unchanged, on beat's thread, in the one beat that holds the lease. It is created when the lease is
acquired, so that it reads its state anew, and closed when the lease is lost. The lease is checked before each tick,
and the class saves its state after each tick that has sent a task. Each sending is recorded (`sent_tasks`). Every
beat also runs a node, for the jobs that do not come from the class.

Handlers of `beat_init` run once in every beat, also in one that stands by, because they start monitoring and probes.
The class has no instance at that time, so their calls of its methods and their assignments are recorded, and applied
to each instance before its first tick.

Celery's own classes keep their state in a local file or in memory; they get the last runs from the records.

Weaknesses: the class decides what is due, so times during a takeover are merged or dropped, as after a restart of
celery beat. A task that is being sent when its beat dies or stalls is lost, or sent twice with different task IDs.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from inspect import isroutine
from operator import methodcaller
from typing import Any

import psycopg
from celery.beat import PersistentScheduler
from celery.beat import Scheduler as CeleryScheduler
from sqlalchemy.exc import SQLAlchemyError

from beatshard.celery_beat.lease import Lease
from beatshard.celery_beat.other_schedulers import scheduler_class
from beatshard.celery_beat.scheduler import BeatError, Scheduler
from beatshard.celery_beat.sent_tasks import SentTasks
from tocsin import clock
from tocsin.clock import monotonic
from tocsin.errors import TocsinError
from tocsin.model.tasks.celery_task import job_of_entry
from tocsin.runtime.stop_signals import stop_signal_deferred

log = logging.getLogger(__name__)
_POLL = 0.5  # seconds between two tries to acquire the lease, and between two checks of it
_CLEANUP_INTERVAL = 3600.0  # seconds
_DATABASE_ERRORS = (TocsinError, SQLAlchemyError, psycopg.Error)


class LeaseScheduler(Scheduler):
    """Scheduler that runs another scheduler class while it holds the app's lease."""

    _class: Any = None
    _active: Any = None  # instance of the class
    _is_in_beat_init = False

    def __init__(self, app: Any, *args: Any, **kwargs: Any) -> None:
        self._arguments = {name: value for name, value in kwargs.items() if name != "lazy"}
        self._init_calls: list[Callable[[Any], object]] = []
        self._lease: Lease | None = None
        self._tick_at = self._cleanup_at = 0.0
        self._has_sent = self._is_unreachable = False
        super().__init__(app, *args, **kwargs)
        self._is_in_beat_init = True

    def __getattr__(self, name: str) -> Any:
        """Return an attribute that only the project's class has. During `beat_init`, a method records its calls."""
        if self._active is not None:
            return getattr(self._active, name)
        if self._is_in_beat_init and isroutine(getattr(self._class, name, None)):
            return lambda *args, **kwargs: self._init_calls.append(methodcaller(name, *args, **kwargs))
        raise AttributeError(
            f"{name!r} is not available: LeaseScheduler creates your scheduler only when this beat has the lease; "
            "move this code into a method of your class, and call that method in beat_init"
        )

    def __setattr__(self, name: str, value: Any) -> None:
        if self._is_in_beat_init and not self._is_own_attribute(name):
            self._init_calls.append(methodcaller("__setattr__", name, value))
        super().__setattr__(name, value)

    def _is_own_attribute(self, name: str) -> bool:
        """Return whether a name is private state, a method or the entries of this scheduler."""
        is_private = name.startswith("_") and hasattr(self, name)
        return is_private or name == "schedule" or isroutine(getattr(type(self), name, None))

    def _synchronize(self) -> None:
        """Load the class and prepare the lease, before the node starts. Raises BeatError."""
        settings = self._settings
        app = self.app.main or "celery"
        name = settings.beat_scheduler or self.app.conf.beat_scheduler
        fix = "set TOCSIN_BEAT_SCHEDULER to the class that you passed to celery beat with -S"
        try:
            self._class = scheduler_class(name)
        except Exception as error:  # of the project's module
            raise BeatError(f"the scheduler class {name} cannot be imported: {error!r}; {fix}") from error
        if not hasattr(self._class, "tick") or issubclass(self._class, Scheduler):
            raise BeatError(f"{name} is not a scheduler class of Celery or of your project; {fix}")
        self._sent = SentTasks(shards=settings.shards, namespace=settings.namespace, app=app)
        self._sent.stop_schedules()
        self._lease = Lease(settings.shards.shards[0].url, f"{settings.namespace}/{app}", settings.node_lease)

    def _join_roster(self) -> None:
        """Do nothing: the schedule is that of the beat with the lease."""

    def _log_configuration(self) -> None:
        log.info("beat_lease_awaited scheduler=%s.%s", self._class.__module__, self._class.__qualname__)

    def tick(self, *_: Any, **__: Any) -> float:
        """Run a tick of the class if it is due and the lease is held; return the seconds until the next call.

        Raises BeatError when the node has stopped, and the exceptions of the class.
        """
        self._is_in_beat_init = False
        self._keep_node_running()
        assert self._lease is not None
        if self._active is not None and not self._lease.is_held():
            log.warning("beat_lease_lost: this beat sends nothing until it has the lease again")
            self._active.sync = lambda: (
                None
            )  # `close` would save a state that is older than the next holder's
            self._deactivate()
        if self._active is None and not self._activate(self._lease):
            return _POLL
        if monotonic() >= self._tick_at:
            # Celery's signal handler closes the class, which can hang on a connection that is being used.
            with stop_signal_deferred(), self._lease.busy():
                interval = self._active.tick() or 0
                if self._has_sent or self._active.should_sync():
                    self._has_sent = False
                    self._active._do_sync()
            self._tick_at = monotonic() + interval
        if monotonic() >= self._cleanup_at:
            self._remove_unused_jobs()
        return max(0.0, min(self._tick_at - monotonic(), _POLL))

    def close(self) -> None:
        """Close the class, release the lease, and shut down in order. May be called twice."""
        try:
            self._deactivate()
        finally:
            super().close()

    def _activate(self, lease: Lease) -> bool:
        """Create the class if the lease can be acquired."""
        is_local = self._class.schedule in (CeleryScheduler.schedule, PersistentScheduler.schedule)
        try:
            is_acquired = lease.acquire()
            last_sent = self._sent.last_sent() if is_acquired and is_local else {}
        except _DATABASE_ERRORS as error:
            lease.release()
            if not self._is_unreachable:
                log.error("beat_lease_unavailable error=%s: no tasks are sent", " ".join(str(error).split()))
            self._is_unreachable = True
            return False
        self._is_unreachable = False
        if not is_acquired:
            return False
        log.info("beat_lease_acquired")
        self._active = active = self._class(app=self.app, **self._arguments)
        if hasattr(active, "lock_key"):
            # The lease replaces RedBeat's lock, which a dead beat would keep for 25 minutes.
            active.lock_key = None
        active.apply_async = self._recording(active.apply_async)
        with stop_signal_deferred(), lease.busy():
            self._apply_init_calls(active)
        for name, entry in active.schedule.items() if last_sent else ():
            sent_at = last_sent.get(job_of_entry(str(name)))
            if sent_at is not None and (not entry.total_run_count or sent_at > entry.last_run_at):
                entry.last_run_at = sent_at.astimezone(entry.last_run_at.tzinfo)
        self._tick_at = 0.0
        return lease.is_held()  # creating the class may have taken long

    def _apply_init_calls(self, active: Any) -> None:
        for call in self._init_calls:
            try:
                call(active)
            except Exception as error:  # Celery also continues after an exception in a handler
                log.exception("beat_init_call_failed error=%r", error)

    def _deactivate(self) -> None:
        active = self._active
        self._active = None
        try:
            if active is not None:
                active.close()
        finally:
            if self._lease is not None:
                self._lease.release()

    def _recording(self, apply_async: Callable[..., Any]) -> Callable[..., Any]:
        def send(entry: Any, *args: Any, **kwargs: Any) -> Any:
            self._has_sent, sent_at = True, clock.now()
            try:
                result = apply_async(entry, *args, **kwargs)
            except Exception as error:
                self._record(
                    entry, sent_at, error.__context__ or error
                )  # Celery wraps it in a SchedulingError
                raise
            self._record(entry, sent_at, None)
            return result

        return send

    def _record(self, entry: Any, sent_at: Any, failure: BaseException | None) -> None:
        if failure is not None:
            log.error("task_not_sent entry=%r error=%r", entry.name, failure, exc_info=failure)
        try:
            self._sent.record(entry, sent_at, failure)
        except Exception as error:  # an entry can hold any object
            log.warning("beat_task_not_recorded entry=%r error=%s", entry.name, str(error).partition("\n")[0])

    def _remove_unused_jobs(self) -> None:
        self._cleanup_at = monotonic() + _CLEANUP_INTERVAL
        try:
            self._sent.remove_unused(list(self._active.schedule))
        except _DATABASE_ERRORS as error:
            log.warning("beat_jobs_not_removed error=%s", " ".join(str(error).split()))
