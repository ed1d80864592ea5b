"""`celery -A proj beat -S beatshard.Scheduler`: a node of the sharded beat inside celery beat.

The app's `beat_schedule` becomes jobs of kind `celery`. The node fires them together with all other jobs of its
partitions, and a built-in worker, in a thread of this process, sends the app's tasks. Any number of these processes
share the work. No schedule file is written.

Settings come from TOCSIN_*; without TOCSIN_DATABASE_URL the app's `beatshard_database_url`. Without
TOCSIN_BROKER_URL, tocsin's own messages pass through the database, so the app can have any broker.

Weakness: entries that are added or removed while beat runs take effect after up to RELOAD seconds.
"""

from __future__ import annotations

import logging
import os
import sys
import threading
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from celery.app.defaults import DEFAULTS
from celery.beat import Scheduler as CeleryScheduler
from sqlalchemy.exc import SQLAlchemyError

from beatshard.celery_beat import other_schedulers
from beatshard.celery_beat.app_schedule import AppSchedule
from beatshard.celery_beat.entries import EntryError, entries_of, jobs_of
from beatshard.celery_beat.roster import INTERVAL, Roster, Takeover
from beatshard.celery_beat.synchronize import synchronize, with_earlier_state
from beatshard.delayed.roles import BrokerRole
from beatshard.node import Node
from tocsin import clock
from tocsin.clock import monotonic
from tocsin.config.queues import DATABASE
from tocsin.config.settings import Settings, load
from tocsin.config.variables import read_variable
from tocsin.errors import InvalidError, TocsinError
from tocsin.runtime.green_threads import refuse_green_threads
from tocsin.store.schema import revisions
from tocsin.store.shards import engine_for, first_shard
from tocsin.store.shards.faults import remedy

log = logging.getLogger(__name__)
RELOAD = 10.0  # seconds between two reads of the app's beat_schedule
_TICK = 1.0  # seconds
_STOP_TIMEOUT = 20.0  # seconds that the node and the sender have to shut down
_IN_APP = {"database_url": "beatshard_database_url", "beat_strict": "beatshard_strict"}
_PARKING_TRANSPORTS = ("amqp", "amqps", "pyamqp", "redis", "rediss", "sentinel")
_IGNORED_SETTINGS = {
    "beat_max_loop_interval": "tocsin sends tasks when they are due, and reads changed entries at its own interval",
    "beat_schedule_filename": "tocsin stores the last runs in its database",
    "beat_sync_every": "tocsin stores each run immediately",
}


class BeatError(TocsinError):
    """Reason why beat cannot start or continue, with the remedy."""


class Scheduler(CeleryScheduler):  # type: ignore[misc]
    """Scheduler of the app's `beat_schedule`."""

    lock_key = None  # RedBeat reads it from any scheduler, once the app has imported it
    _runs_django_tasks = False
    _starting = False  # in this process

    def __init__(self, app: Any, *args: Any, **kwargs: Any) -> None:
        self._node: Node | None = None
        self._thread: threading.Thread | None = None
        self._sender: Any = None
        self._entries: dict[str, Any] | None = None  # at the last complete synchronization
        self._refused: list[str] = []
        self._synchronize_at = self._retry_at = 0.0
        self._roster: Roster | None = None
        self._takeover: Takeover | None = None
        super().__init__(app, *args, **kwargs)

    @property
    def schedule(self) -> AppSchedule:
        """Return the app's entries. The inherited `add`, `update_from_dict` and `merge_inplace` change them."""
        return AppSchedule(self.app)

    @schedule.setter
    def schedule(self, entries: Mapping[str, Any]) -> None:
        entries = dict(entries)
        self.schedule.clear()
        self.update_from_dict(entries)

    def setup_schedule(self) -> None:
        """Check the settings, synchronize the entries, prepare the node and the sender.

        Raises SystemExit with 1 after logging one line for each problem: for any other exception celery beat logs the
        traceback, line by line and twice, which hides the message.
        """
        if Scheduler._starting:  # celery's SIGTERM handler creates a second scheduler during the start
            raise SystemExit(0)
        Scheduler._starting = True
        try:
            self._prepare()
        finally:
            Scheduler._starting = False

    def _prepare(self) -> None:
        try:
            refuse_green_threads()
            self._settings = settings_of(self.app)
            self._broker_role = BrokerRole(
                self._settings,
                _app_broker(self.app, self._settings),
                has_remote_control=bool(self.app.conf.worker_enable_remote_control),
            )
            self._check_databases()
            self._join_roster()
            self._synchronize()
        except (TocsinError, SQLAlchemyError) as error:
            for line in str(error).splitlines():
                log.critical("beat_cannot_start: %s", line)
            raise SystemExit(1) from None
        from tocsin_tasks.beat_worker import Sender  # the other users of this module need no worker

        self._sender = Sender(self._settings, self.app)
        self._node = Node(self._settings, companion=self._sender, broker_role=self._broker_role)
        self._synchronize_at = 0.0  # handlers of `beat_init` may add entries before the first tick
        self._log_configuration()

    def _join_roster(self) -> None:
        settings = self._settings
        role = self._broker_role
        role.leads = False  # until the node has read the roster with this beat in it
        self._roster = Roster(settings.shards.shards[0], settings.namespace, self.app.main or "celery", role)
        self._roster.renew()

    def _log_configuration(self) -> None:
        """Warn of the settings and schedulers of the app that have no effect."""
        for name, reason in _IGNORED_SETTINGS.items():
            if self.app.conf.get(name) not in (None, DEFAULTS[name]):
                log.warning("beat_setting_ignored setting=%s: %s; you can remove the setting", name, reason)
        other_schedulers.warn(self.app, _app_name(self.app), django=not self._runs_django_tasks)

    def _check_databases(self) -> None:
        _check_schema(self._settings)

    def tick(self, *_: Any, **__: Any) -> float:
        """Check the node and the entries; return the seconds until the next tick.

        Raises BeatError when the node has stopped.
        """
        if monotonic() >= self._retry_at:
            try:
                if self._roster is not None and self._roster.is_due:
                    self._takeover = self._roster.check()
                if self._takeover or monotonic() >= self._synchronize_at:
                    self._synchronize()
            except (TocsinError, SQLAlchemyError) as error:
                log.error("beat_schedule_sync_failed error=%s formerly=beat_schedule_not_brought_in", error)
                self._retry_at, self._synchronize_at = monotonic() + INTERVAL, monotonic() + RELOAD
        self._keep_node_running()  # afterwards: the job of a removed entry must not fire at the start
        return _TICK

    def _keep_node_running(self) -> None:
        if self._thread is None:
            self._start()
        if self._thread is None or not self._thread.is_alive():
            raise BeatError("the node has stopped; see its last messages in the log")

    def _start(self) -> None:
        """Start the node and the sender, after the app's `beat_init` handlers (Sentry may start there)."""
        if self._node is not None:
            self._thread = threading.Thread(target=self._node.run_forever, name="node", daemon=True)
            self._thread.start()
            self._sender.start()

    def close(self) -> None:
        """Shut down in order. May be called twice."""
        self._stop_node()
        self._stop_sender()
        self._leave_roster()

    def _leave_roster(self) -> None:
        roster = self._roster
        self._roster = None
        if roster is not None:
            with suppress(TocsinError, SQLAlchemyError):  # the registration expires
                roster.leave()

    def _complete_takeover(self) -> None:
        if self._roster is not None and self._takeover is not None:
            self._roster.complete(self._takeover)
            log.info(
                "beat_schedule_taken_over app=%s: the beats that started later have ended", self.app.main
            )
        self._takeover = None

    def _stop_node(self) -> None:
        node = self._node
        self._node = None
        if node is not None and self._thread is not None:
            node.stop()
            self._thread.join(_STOP_TIMEOUT)

    def _stop_sender(self) -> None:
        sender = self._sender
        self._sender = None
        if sender is not None:
            sender.stop(_STOP_TIMEOUT)

    @property
    def info(self) -> str:
        """Return a line for the banner of celery beat."""
        try:
            settings = settings_of(self.app)
        except TocsinError:
            return "    . db -> (the settings cannot be read: see below)"  # the start logs the reason
        return f"    . db -> {len(settings.shards.shards)} shard(s), namespace {settings.namespace}"

    def _synchronize(self) -> None:
        self._synchronize_at = monotonic() + RELOAD
        entries = copies_of(entries_of(self.app))
        is_running = self._node is not None
        if entries == self._entries and not self._takeover:
            return
        name = self.app.main or "celery"
        zone = zone_of(self.app)
        now = clock.now()
        documents, refused = jobs_of(entries, app=name, zone=zone, now=now)
        if refused and self._settings.beat_strict:
            raise BeatError("\n".join(refused))
        if self._takeover and self._roster and (since := self._roster.started_at):
            documents = [
                with_earlier_state(self._settings.shards, self._settings.namespace, job, since)
                for job in documents
            ]
        # Nothing is removed before `beat_init`: an interval that its handlers add again keeps its times.
        result = synchronize(
            self._settings.shards, self._settings.namespace, name, documents, removes=is_running, since=now
        )
        self._complete_takeover()
        refused += result.refused
        for line in refused:
            if line not in self._refused:
                log.error("beat_entry_refused: %s", line)
        self._entries = entries if is_running else None
        self._refused = refused
        if not is_running or result.created or result.changed or result.removed:
            log.info(
                "beat_schedule_synchronized app=%s created=%d changed=%d removed=%d kept=%d refused=%d "
                "formerly=beat_schedule_brought_in",
                name,
                result.created,
                result.changed,
                result.removed,
                result.kept,
                len(refused),
            )


def copies_of(entries: Mapping[str, Any]) -> dict[str, Any]:
    """Return entries that a later change of the app's own does not affect, for comparison with these."""
    return {name: dict(entry) if isinstance(entry, Mapping) else entry for name, entry in entries.items()}


def settings_of(app: Any, *, needs_database: bool = True) -> Settings:
    """Return the settings: TOCSIN_* first, then the app's own configuration. Raises BeatError."""
    values: dict[str, object] = {}
    if needs_database and read_variable("TOCSIN_DATABASE_URL") is None:
        url = app.conf.get("beatshard_database_url")
        if not url:
            raise BeatError(
                "no database is configured: set TOCSIN_DATABASE_URL, or the app's beatshard_database_url"
            )
        values["database_url"] = url
    if read_variable("TOCSIN_BROKER_URL") is None:
        values["broker_url"] = DATABASE
    if app.conf.get("beatshard_strict") is not None and read_variable("TOCSIN_BEAT_STRICT") is None:
        values["beat_strict"] = app.conf.get("beatshard_strict")
    try:
        return load(**values)
    except InvalidError as error:
        message = str(error)
        for name in values.keys() & _IN_APP:  # the variables that the message names are not set
            message = message.replace(f"TOCSIN_{name.upper()}", f"the app's {_IN_APP[name]}")
        raise BeatError(message) from None


def _broker_of(app: Any) -> dict[str, Any]:
    """Return the app's broker as values of the settings."""
    urls = app.conf.broker_write_url or app.conf.broker_url or "amqp://guest:guest@127.0.0.1:5672//"
    return {
        "broker_url": urls if isinstance(urls, str) else ";".join(urls),
        "broker_options": dict(app.conf.broker_transport_options or {}),
        "broker_tls": _tls_options(app.conf.broker_use_ssl),
    }


def _app_broker(app: Any, settings: Settings) -> Settings | None:
    """Return settings with the app's broker, for its delayed tasks; None if tocsin cannot use that broker."""
    if app.conf.broker_transport not in (None, *_PARKING_TRANSPORTS):  # it overrides the scheme of the URL
        return None
    values = _broker_of(app)
    try:
        return settings.with_broker(values.pop("broker_url"), **values)
    except ValueError as error:  # the app's tasks are still sent
        log.warning("app_broker_unsupported error=%s: delayed tasks need TOCSIN_DELAYED_BROKER_URL", error)
        return None


def _tls_options(options: Any) -> dict[str, Any]:
    """Return the app's `broker_use_ssl` as a dict. True stands for default options."""
    return {"server_hostname": None} if options is True else dict(options or {})


def _check_schema(settings: Settings) -> None:
    for shard in settings.shards.shards:
        try:
            with engine_for(shard.url).connect() as conn:
                revision = revisions.current(conn)
        except SQLAlchemyError as error:
            reason = str(error.__cause__ or error).strip()
            raise BeatError(f"shard {shard.name} cannot be reached: {reason}; {remedy(reason)}") from error
        except revisions.ForeignDatabaseError as error:
            raise BeatError(f"shard {shard.name}: {error}; {error.fix}") from error
        if revision is None and shard.is_spare:
            continue
        if revision is None or revision < revisions.head():
            raise BeatError(
                f"shard {shard.name} has schema {revision or 'none'}, but {revisions.head()} is required: "
                "run TOCSIN_DATABASE_URL=… tocsin db upgrade"
            )
    if problem := first_shard.problem(settings.shards):
        raise BeatError(f"{problem}; {first_shard.FIX}")


def zone_of(app: Any) -> str:
    """Return the IANA name of the app's time zone. Raises EntryError."""
    zone = str(getattr(app.timezone, "key", None) or app.timezone)
    try:
        ZoneInfo(zone)
    except ZoneInfoNotFoundError, ValueError:
        raise EntryError(
            "*", f"the app's time zone {zone!r} has no IANA name", "set `timezone`, as in Europe/Berlin"
        ) from None
    return zone


def _app_name(app: Any) -> str:
    """Return the app as `celery -A` received it, for the commands in messages."""
    arguments = sys.argv
    for number, argument in enumerate(arguments):
        for option in ("-A", "--app"):
            if argument == option and number + 1 < len(arguments):
                return arguments[number + 1]
            if argument.startswith(option + "="):
                return argument.partition("=")[2]
        if argument.startswith("-A") and len(argument) > 2:
            return argument[2:]
    return os.environ.get("CELERY_APP") or str(app.main or "")
