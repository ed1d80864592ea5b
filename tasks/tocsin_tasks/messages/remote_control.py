"""Celery's remote control, with a new queue for each connection of the worker.

RabbitMQ 4 keeps the exclusive queue of a dead broker locked until that broker returns. A worker that declared the
same name on another broker would be refused, and would consume nothing meanwhile.

Flower shows runs as tasks, so the commands `revoke` and `terminate` cancel runs. A worker that has the team's app
answers only a `ping` with its name: otherwise the health check of that app would pass without any Celery worker.

A command names no team, so a worker with TOCSIN_TEAMS accepts only those that inspect it.
"""

from __future__ import annotations

import threading
from functools import partial
from typing import Any
from uuid import uuid4

from celery.app.control import Control
from celery.utils.functional import maybe_list
from celery.worker.control import Panel
from kombu.pidbox import Mailbox, Node

from tocsin.config.queues import is_amqp
from tocsin.config.shard_map import ShardMap
from tocsin.ids import RunKey, parse_run_id


class _RenewingMailbox(Mailbox):
    def get_queue(self, hostname: str) -> Any:
        # The exchange is a fanout and commands name their destination, so senders do not need the queue's name.
        queue = super().get_queue(f"{hostname}.{uuid4().hex[:8]}")  # type: ignore[no-untyped-call]
        queue.exclusive = True  # RabbitMQ 4.3 refuses other transient queues; Celery's default only from 5.7
        return queue


class _Node(Node):
    state: Any

    def handle_message(self, body: dict[str, Any], message: Any = None) -> Any:
        is_for_all = not (body.get("destination") or body.get("pattern"))
        if body.get("method") == "ping" and is_for_all and self.state.app.settings.celery_app:
            return None
        return super().handle_message(body, message)  # type: ignore[no-untyped-call]

    def handle(self, method: str, arguments: dict[str, Any] | None = None) -> Any:
        is_inspection = method in Panel.meta and Panel.meta[method].type == "inspect"
        if self.state.app.settings.served_teams.names and not is_inspection:
            return {"error": "this worker has TOCSIN_TEAMS and accepts no commands: use the API of tocsin"}
        queue = str((arguments or {}).get("queue"))
        if method == "add_consumer" and not queue.startswith("tocsin."):
            return {
                "error": f"{queue} is not a queue of tocsin"
            }  # the worker would discard its tasks as unknown
        reply = super().handle(method, arguments)  # type: ignore[no-untyped-call]
        if method in ("revoke", "terminate") and arguments:
            task_ids = maybe_list(arguments.get("task_id")) or ()
            if keys := [key for task_id in task_ids if (key := parse_run_id(str(task_id)))]:
                terminate = method == "terminate" or bool(arguments.get("terminate"))
                # In a thread, because the consumer must not wait for a database.
                cancel = partial(_cancel, self.state.app.settings.shards, keys, terminate)
                threading.Thread(target=cancel, name="revoke", daemon=True).start()
        return reply


def _cancel(shards: ShardMap, keys: list[RunKey], terminate: bool) -> None:
    from tocsin_tasks.messages.revocation import revoke  # it loads SQLAlchemy

    for key in keys:
        revoke(shards, key, terminate=terminate)


class RemoteControl(Control):  # type: ignore[misc]
    """Remote control whose queue cannot collide with that of a lost connection."""

    def __init__(self, app: Any) -> None:
        if is_amqp(app.settings.broker_urls[0]):  # Redis would keep the binding of each name permanently
            self.Mailbox = _RenewingMailbox
        super().__init__(app)
        self.mailbox.node_cls = _Node
