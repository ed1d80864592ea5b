"""Outbox: starts of workflows that are stored in an application's transaction, and sent after its commit.

The application sends its row right after the commit if its library has a hook; workers send all others. A sender
first commits a mark on the row, then locks it, sends it with the row's ID as Idempotency-Key, and deletes it.

The key protects a repetition only for a day, and only with the same token. The mark records both. Without that
protection a row is sent only if its workflow ID is provably unused; otherwise it is kept with an error.
"""

from __future__ import annotations

import hashlib
import inspect
import json
import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Any
from uuid import uuid4

from tocsin import json_body
from tocsin.client import substitute, wire
from tocsin.client.errors import RefusedError, UnreachableError
from tocsin.clock import monotonic
from tocsin.config.variables import read_variable
from tocsin.errors import InvalidError, JsonError
from tocsin.transactions import Database, TransactionError, adapt

if TYPE_CHECKING:
    from tocsin.model.job import JobDocument

logger = logging.getLogger(__name__)
REQUEST_TIMEOUT = 5.0  # seconds; an application's commit waits for the request
OUTAGE_PAUSE = 30.0  # seconds for which commits send nothing after the API was unreachable
KEY_LIFETIME = timedelta(hours=23)  # the API keeps keys for an hour longer
_PERMANENT_STATUSES = frozenset({400, 409, 413, 422})
# No row is inserted into a tenant's copy of the table, which hides the one that workers read.
_INSERT = """
INSERT INTO tocsin_outbox (id, workflow_id, serial_key, request)
SELECT CAST(%(id)s AS uuid), %(workflow_id)s, %(serial_key)s, %(request)s
WHERE (SELECT count(to_regclass(quote_ident(name) || '.tocsin_outbox')) FROM unnest(current_schemas(false)) name) < 2
RETURNING id
"""
# A row waits for older rows of its workflow ID, and of its concurrency key if the limit is 1.
# Index: tocsin_outbox_pkey, tocsin_outbox_workflow, tocsin_outbox_serial.
_MARK = """
UPDATE tocsin_outbox o
SET first_sent_at = coalesce(first_sent_at, now()),
    sender = CASE WHEN coalesce(sender, %(sender)s) = %(sender)s THEN %(sender)s ELSE 'several' END
WHERE id = CAST(%(id)s AS uuid) AND error IS NULL AND NOT EXISTS (
    SELECT FROM tocsin_outbox older
    WHERE older.workflow_id = o.workflow_id AND older.position < o.position AND older.error IS NULL
) AND NOT EXISTS (
    SELECT FROM tocsin_outbox older
    WHERE older.serial_key = o.serial_key AND older.position < o.position AND older.error IS NULL)
RETURNING id
"""
_LOCK = """
SELECT workflow_id, request, sender, clock_timestamp() - first_sent_at FROM tocsin_outbox
WHERE id = CAST(%(id)s AS uuid) AND error IS NULL AND first_sent_at IS NOT NULL FOR UPDATE
"""
# A frozen sender must release its row, for which the other senders wait.
_LIMIT_LOCK = "SET LOCAL idle_in_transaction_session_timeout = '30s'"
_DELETE = "DELETE FROM tocsin_outbox WHERE id = CAST(%(id)s AS uuid)"
_REFUSE = "UPDATE tocsin_outbox SET error = %(error)s WHERE id = CAST(%(id)s AS uuid)"
_paused_until: dict[str, float] = {}  # by server, because an application may create a client for each request


@dataclass(frozen=True, slots=True)
class Sender:
    """Sender of outbox rows. `request` is that of a client which does not retry."""

    request: Callable[..., Any]
    server: str
    authorization: str
    retention: timedelta = timedelta(0)  # for which the server is known to keep ended workflows

    def send(self, database: Database, row_id: str) -> None:
        """Start the workflow of a row, or store why it cannot start. Raises the errors that a retry may avoid."""
        identity = hashlib.sha256(self.authorization.encode()).hexdigest()[:16]
        with database.begin():
            if not database.execute(_MARK, id=row_id, sender=identity):
                return
        with database.begin():
            database.execute(_LIMIT_LOCK)
            for workflow_id, body, sender, age in database.execute(_LOCK, id=row_id):
                has_valid_key = sender == identity and age < KEY_LIFETIME
                error = None if has_valid_key else self._risk_of_repetition(workflow_id, age)
                if error := error or self._start(row_id, json.loads(body)):
                    database.execute(_REFUSE, id=row_id, error=error.replace("\0", ""))
                    logger.error("outbox_start_refused id=%s workflow_id=%s: %s", row_id, workflow_id, error)
                else:
                    database.execute(_DELETE, id=row_id)

    def _start(self, row_id: str, body: Any) -> str | None:
        """Send the request; return the text of a permanent refusal."""
        try:
            self.request("POST", "/workflows", body, headers={"idempotency-key": row_id})
        except RefusedError as error:
            if error.status not in _PERMANENT_STATUSES or wire.is_temporary(error):
                raise
            return str(error)
        return None

    def _risk_of_repetition(self, workflow_id: str, age: timedelta) -> str | None:
        """Return why an earlier request may have started the workflow; None if it cannot have."""
        try:
            self.request("GET", wire.workflow_path(workflow_id))
            evidence = "a workflow with its ID exists"
        except RefusedError as error:
            if error.status != 404:
                raise
            if age < max(self.retention, KEY_LIFETIME):
                return None
            evidence = "its workflow would already be deleted"
        return (
            f"the start may have succeeded before: it was first sent over 23 hours ago or with another token, and "
            f"{evidence}; delete the row, or send it again"
        )


def enqueue(connection: Any, body: Mapping[str, Any], sender: Sender) -> Any:
    """Store a start in the connection's transaction. For the sender of an AsyncClient, await the result."""
    from tocsin.model.workflow_id import fix_for

    workflow_id = body.get("id")
    row_id = str(uuid4())
    if workflow_id is None:
        raise ValueError('a start in a transaction returns no run, so it needs an ID: pass id="order-7"')
    if fix := fix_for(workflow_id) if isinstance(workflow_id, str) else "pass a text":
        raise ValueError(f"{workflow_id!r} is not a valid workflow ID: {fix}")
    wire.check_json([body])
    limit = _job_of(body).concurrency
    serial_key = limit.key if limit is not None and limit.max == 1 else None
    is_async = inspect.iscoroutinefunction(sender.request)
    database = adapt(connection, is_async=is_async)
    if database.autocommits():
        raise TransactionError(
            "the connection has no transaction: start the workflow inside transaction.atomic() or "
            "connection.transaction()"
        )
    if is_async:
        sender = replace(sender, request=partial(_in_greenlet, sender.request))
    if substitute.current:
        substitute.current.watch_outbox(database, body, partial(sender.send, database, row_id))
    database.after_commit(partial(_send_after_commit, sender, row_id))
    rows = database.execute(
        _INSERT, id=row_id, workflow_id=workflow_id, serial_key=serial_key, request=json.dumps(body)
    )
    return _require_row_async(rows) if is_async else _require_row(rows)


def _require_row(rows: Any) -> None:
    if not rows:
        raise TransactionError(
            "several schemas of the search_path have a table tocsin_outbox, but a worker reads only one: "
            "keep the table of the shared schema, and drop the others"
        )


async def _require_row_async(rows: Awaitable[Any]) -> None:
    _require_row(await rows)


def _job_of(body: Mapping[str, Any]) -> JobDocument:
    """Return the job of a start. Raises ValueError if the API would refuse it after the application's commit."""
    from tocsin.model.problems import parse
    from tocsin.workflows.requests.start_request import StartBody, job_of

    encoded = wire.encode(body)
    if len(encoded) > (limit := int(read_variable("TOCSIN_BODY_LIMIT") or json_body.VALUE_LIMIT)):
        raise ValueError(
            f"the start of {body['id']} has {len(encoded)} bytes, and the limit is {limit}: pass the ID of the data "
            "instead, or raise TOCSIN_BODY_LIMIT for the API and for this process"
        )
    try:
        return job_of(parse(StartBody, json_body.loads(encoded)), body["id"])
    except (InvalidError, JsonError) as error:
        raise ValueError(f"the start of {body['id']} is not valid: {error}") from None


def _in_greenlet(request: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """Await a request in the hook of an AsyncSession."""
    from sqlalchemy.util import await_only

    return await_only(request(*args, **kwargs))


def _send_after_commit(sender: Sender, row_id: str, database: Database) -> None:
    if monotonic() < _paused_until.get(sender.server, 0.0) and not substitute.current:
        return
    try:
        sender.send(database, row_id)
    except Exception as error:  # the application has committed, and must not see a failure
        if isinstance(error, UnreachableError):
            _paused_until[sender.server] = monotonic() + OUTAGE_PAUSE
        logger.warning("outbox_send_deferred id=%s: a worker will send it: %s", row_id, error)
