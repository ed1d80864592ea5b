"""Steps of a canvas: messages that Celery has built and a workflow has stored (`canvas_execution`)."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

from celery import Celery
from kombu.messaging import Producer
from kombu.serialization import registry
from kombu.utils.json import loads as load_json

from tocsin import clock
from tocsin.config import topology
from tocsin.model.duration import Document
from tocsin.store.runs.output import Output
from tocsin.workflows.celery_canvas import celery_values
from tocsin_tasks.celery_tasks import destinations
from tocsin_tasks.celery_tasks.recording import payload_bytes, record

# Headers that belong to one task, and that the hook's own tasks do not take over.
_OF_TASK = {
    "eta": None, "expires": None, "timelimit": [None, None], "group": None, "group_index": None, "shadow": None,
    "retries": 0, "argsrepr": "()", "kwargsrepr": "{}", "ignore_result": True,
}  # fmt: skip
_NO_CANVAS = {"callbacks": None, "errbacks": None, "chain": None, "chord": None}


class StoredStep(Document):
    """Message with its `body`, `call` of a task of the hook, or `signature` whose messages are not built yet."""

    name: str
    app: str | None
    id: str = ""
    arguments: str = ""
    envelope: str = ""  # JSON of the arguments of kombu's `publish`
    body: list[Any] | None = None
    expires_sec: float | None = None
    call: dict[str, Any] | None = None
    content_type: str = ""  # for `call`
    signature: str | None = None
    needs_app: bool = False  # for `signature`: a plain app would send its tasks to other queues
    non_retryable: tuple[str, ...] = ()

    @property
    def routed_name(self) -> str:
        """Name of the team's task by which the app of this step is found."""
        if self.signature is not None:
            return next(_task_names(json.loads(self.signature)), self.name)
        return str(json.loads(self.envelope)["headers"]["task"])

    def first_messages(self, app: Celery) -> Output:
        """Return the recording of the signature. Raises the errors of `apply_async`."""
        assert self.signature is not None
        content = json.dumps(record(app.signature(celery_values.decode(json.loads(self.signature))))).encode()
        return Output(content=content, content_type="application/json", size=len(content), truncated=False)

    def publish(self, producer: Producer, own_headers: dict[str, Any]) -> None:
        """Send the message with tocsin's headers. Raises ValueError for a destination that is not a task's."""
        options = load_json(self.envelope)  # type: ignore[no-untyped-call]
        options["declare"] = topology.entities(options["declare"])
        for name in destinations.of_message(options):
            if name.startswith("tocsin.") or name.endswith(".pidbox"):
                raise ValueError(f"{name} is not a queue or an exchange of the app's tasks")
        options["headers"] |= own_headers
        if self.expires_sec is not None:
            options["headers"]["expires"] = (clock.now() + timedelta(seconds=self.expires_sec)).isoformat()
        if self.body is not None:
            body: Any = payload_bytes(self.body)
            options |= {"content_type": self.body[0], "content_encoding": self.body[1]}
        else:
            body = ((), self.call, _NO_CANVAS)
            options["headers"] |= _OF_TASK | {"task": self.name, "id": self.id}
            options |= {"serializer": registry.type_to_name[self.content_type], "correlation_id": self.id}
        producer.publish(body, retry=False, **options)  # type: ignore[no-untyped-call]

    def may_be_queued(self, producer: Producer) -> bool:
        """Return whether a queue that the message was sent to has any messages."""
        declarations = load_json(self.envelope)["declare"]  # type: ignore[no-untyped-call]
        queues = [fields["name"] for fields in declarations if "exchange" in fields]
        return any(topology.depth(producer.connection, name) for name in queues)


def _task_names(value: Any) -> Iterator[str]:
    """Yield the names of the team's tasks in a canvas."""
    if isinstance(value, dict):
        if isinstance(name := value.get("task"), str) and not name.startswith("celery."):
            yield name
        value = list(value.values())
    for item in value if isinstance(value, list) else ():
        yield from _task_names(item)
