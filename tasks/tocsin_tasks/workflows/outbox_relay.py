"""Thread of a worker that sends the outbox of TOCSIN_OUTBOX_URL, and deletes old rows of `activity.once`.

It needs no orderly stop: a row stays in the outbox until its workflow has started, and `client/outbox.py` makes a
repetition safe. Several workers can serve one outbox; they wait for each other at the oldest row.
"""

from __future__ import annotations

import logging
import re
import threading
from collections.abc import Callable
from contextvars import copy_context
from datetime import timedelta

import psycopg

from tocsin import clock
from tocsin.client import Client, RefusedError
from tocsin.client.outbox import Sender
from tocsin.config.settings import Settings
from tocsin.store.shards.connections import backend_pid
from tocsin.store.shards.session import unset_in
from tocsin.store.shards.watchdog import Watch, WatchedConnection
from tocsin.transactions import Database, adapt

logger = logging.getLogger(__name__)
POLL_INTERVAL = 0.5  # seconds
RETRY_INTERVAL = 5.0  # seconds
CLEANUP_INTERVAL = 3600.0  # seconds
# A step outlives the retention by this, for workflows that are repaired late.
STEP_MARGIN = timedelta(days=90)
BATCH = 1000  # rows
# A connection whose server has disappeared must fail instead of blocking the thread.
_TIMEOUTS = {
    "connect_timeout": 10,
    "keepalives_idle": 30,
    "keepalives_interval": 10,
    "tcp_user_timeout": 60_000,
}
_GENERAL_STATUSES = frozenset({401, 429, 502, 504})  # the next rows would get the same response
# Index: tocsin_outbox_position_key.
_PENDING = """
SELECT CAST(id AS text), position FROM tocsin_outbox
WHERE position > %(after)s AND error IS NULL ORDER BY position LIMIT %(limit)s
"""
_REFUSED = "SELECT count(*) FROM tocsin_outbox WHERE error IS NOT NULL"
# Index: tocsin_steps_age, tocsin_steps_pkey.
_DELETE_STEPS = """
DELETE FROM tocsin_steps WHERE key = ANY (ARRAY(
    SELECT key FROM tocsin_steps WHERE created_at < now() - %(age)s LIMIT %(limit)s FOR UPDATE SKIP LOCKED))
RETURNING 1
"""


def start(settings: Settings) -> Callable[[], None]:
    """Start the thread, and return the function that stops it."""
    stopping = threading.Event()
    threading.Thread(
        target=copy_context().run, args=(_run, settings, stopping), name="outbox", daemon=True
    ).start()
    return stopping.set


def _run(settings: Settings, stopping: threading.Event) -> None:
    url = re.sub(r"^postgresql\+\w+:", "postgresql:", settings.outbox_url)
    while not stopping.is_set():
        try:
            connection = WatchedConnection.connect(url, autocommit=True, **unset_in(url, _TIMEOUTS))
            with connection, Client() as client:
                connection.prepare_threshold = None  # for PgBouncer
                connection.watch = Watch(connection, url)
                if backend_pid(connection) == connection.info.backend_pid:
                    connection.watch.backend_pid = connection.info.backend_pid
                connection.isolation_level = psycopg.IsolationLevel.READ_COMMITTED
                sender = client._outbox_sender(timedelta(days=settings.retention_days))
                _serve(adapt(connection, is_async=False), sender, stopping)
        except Exception as error:
            # The error of an invalid URL would quote its password.
            is_invalid_url = isinstance(error, psycopg.ProgrammingError) and error.sqlstate is None
            reason = "TOCSIN_OUTBOX_URL is not a valid PostgreSQL URL" if is_invalid_url else error
            logger.error("outbox_relay_failed: %s", reason)
        stopping.wait(RETRY_INTERVAL)


def _serve(database: Database, sender: Sender, stopping: threading.Event) -> None:
    cleanup_at = clock.monotonic()
    while not stopping.is_set():
        is_complete = send_pending(database, sender)
        if clock.monotonic() >= cleanup_at and not clean_up(database, sender.retention):
            cleanup_at = clock.monotonic() + CLEANUP_INTERVAL
        stopping.wait(POLL_INTERVAL if is_complete else RETRY_INTERVAL)


def send_pending(database: Database, sender: Sender) -> bool:
    """Send the rows, oldest first; return False if some must be retried. Raises errors that concern all rows."""
    position = 0
    failures = 0
    last_error = None
    while rows := database.execute(_PENDING, after=position, limit=BATCH):
        position = rows[-1][1]
        for row_id, _ in rows:
            try:
                sender.send(database, row_id)
            except RefusedError as error:
                if error.status in _GENERAL_STATUSES:
                    raise
                failures = failures + 1
                last_error = error
    if failures:
        logger.error("outbox_starts_delayed count=%d: %s", failures, last_error)
    return not failures


def clean_up(database: Database, retention: timedelta) -> bool:
    """Delete a batch of old steps and return whether more are left; after the last one, report refused starts."""
    if len(database.execute(_DELETE_STEPS, age=retention + STEP_MARGIN, limit=BATCH)) == BATCH:
        return True
    if refused := database.execute(_REFUSED)[0][0]:
        logger.error("outbox_refusals_found count=%d: see the column error of tocsin_outbox", refused)
    return False
