"""Messages from one workflow to others, which built-in activities send in their threads."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from sqlalchemy import Connection

from tocsin.errors import ConflictError, NotFoundError
from tocsin.ids import RunKey
from tocsin.store.jobs import idempotency
from tocsin.store.shards import ShardMap, transactions
from tocsin.store.workflows import links, lookup, messages
from tocsin.workflows.activity_context import current
from tocsin.workflows.codec import Values, each
from tocsin.workflows.errors import PermanentError

_SENT = idempotency.StoredResponse(status=202, headers={}, body=b"")
_FIRST_PAUSE, _LONGEST_PAUSE = 0.02, 1.0  # seconds between two reads of a link


@dataclass(frozen=True, slots=True)
class TeamMessenger:
    """Sender of signals and cancellations to workflows of the same team."""

    shards: ShardMap
    namespace: str
    values: Values

    def signal(self, workflow_id: str, name: str, args: list[Any], kwargs: dict[str, Any]) -> None:
        """Send a signal. Raises PermanentError if the workflow is unknown or has ended."""
        sealed = each({"args": args, "kwargs": kwargs}, self.values.seal)
        self._once(
            workflow_id, lambda conn, key: messages.signal(conn, key, name, sealed["args"], sealed["kwargs"])
        )

    def cancel(self, workflow_id: str, reason: str) -> None:
        """Request cancellation of a workflow. Raises PermanentError like `signal`."""
        self._once(workflow_id, lambda conn, key: messages.cancel(conn, key, reason))

    def has_started(self, run_id: str) -> bool:
        """Wait until a child has its ID; return False if it has ended without one."""
        pause = _FIRST_PAUSE
        try:
            while (has_started := self._at(run_id, links.has_started, follows_links=False)) is None:
                current("the start of a child").beat(None)  # raises after the attempt's end
                time.sleep(pause)
                pause = min(1.5 * pause, _LONGEST_PAUSE)
        except PermanentError:  # a repair has reused the outcome of an earlier run
            return False
        return has_started

    def _once(self, workflow_id: str, send: Callable[[Connection, RunKey], None]) -> None:
        """Send a message unless this activity has sent it before, which may have ended its receiver."""
        context = current("a message")
        request_key = idempotency.key_for(
            namespace=self.namespace,
            principal="",
            method="MESSAGE",
            path=workflow_id,
            key=" ".join((context.info.run_id, *context.variants[-1:])),
            body=b"",
        )

        def work(conn: Connection, key: RunKey) -> None:
            try:
                is_sent = idempotency.begin(conn, key.partition, request_key) is not None
            except idempotency.InFlightError:
                raise transactions.BusyError from None
            if not is_sent:
                send(conn, key)
                idempotency.finish(conn, key.partition, request_key, _SENT)

        self._at(workflow_id, work)

    def _at[T](
        self, workflow_id: str, work: Callable[[Connection, RunKey], T], *, follows_links: bool = True
    ) -> T:
        def resolve_and_work(conn: Connection, _: object) -> T:
            return work(conn, lookup.run_of(conn, workflow_id, self.namespace, follows_links=follows_links))

        try:
            return transactions.at(
                self.shards, lookup.partition_of(workflow_id, self.namespace), resolve_and_work
            )
        except lookup.LinkedError as link:
            return self._at(str(link.workflow), work)
        except (NotFoundError, ConflictError) as error:
            raise PermanentError(str(error)) from error
