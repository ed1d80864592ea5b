"""Steps of a canvas: messages that Celery has built and a workflow has stored (`canvas_execution`)."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import timedelta
from functools import lru_cache
from typing import Any
from uuid import uuid4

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
from tocsin_tasks.celery_tasks.tracking.headers import BROKER_HEADER
from tocsin_tasks.celery_tasks.tracking.recording import broker_address, payload_bytes, record
from tocsin_tasks.celery_tasks.tracking.steps import RESULT_TASK

# Headers that belong to one task, and that the hook's own tasks do not take over.
_OF_TASK = {
    "eta": None,
    "expires": None,
    "timelimit": [None, None],
    "group": None,
    "group_index": None,
    "shadow": None,
    "retries": 0,
    "argsrepr": "()",
    "kwargsrepr": "{}",
    "ignore_result": True,
}
_PROBE = {"task": "celery.accumulate", "shadow": "tocsin.probe", "expires": "2000-01-01T00:00:00+00:00"}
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
        document = {
            name: value for name, value in json.loads(self.signature).items() if name != BROKER_HEADER
        }
        content = json.dumps(record(app.signature(celery_values.decode(document)))).encode()
        return Output(content=content, content_type="application/json", size=len(content), truncated=False)

    def is_for_broker_of(self, app: Celery) -> bool:
        """Return whether this app has the broker of the step's app; True for steps of 0.5.0, which name none."""
        fields = json.loads(self.signature) if self.signature else json.loads(self.envelope)["headers"]
        addresses = fields.get(BROKER_HEADER), broker_address(app)
        return len({_broker_id(address) for address in addresses if address}) == 1

    def publish(self, producer: Producer, own_headers: dict[str, Any]) -> None:
        """Send the message with tocsin's headers. Raises ValueError for a destination that is not a task's."""
        if self.body is None:
            self._publish_call(producer, own_headers, {"task": self.name, "id": self.id}, self.call)
        elif self.expires_sec is None:
            self._publish_body(producer, own_headers, {})
        else:
            expiry = clock.now() + timedelta(seconds=self.expires_sec)
            self._publish_body(producer, own_headers, {"expires": expiry.isoformat()})

    def publish_result(self, producer: Producer, own_headers: dict[str, Any]) -> None:
        """Send the message to the task of the hook that returns the stored result."""
        changes = {"task": RESULT_TASK, "shadow": None, "eta": None, "expires": None, "ignore_result": True}
        self._publish_body(producer, own_headers, changes)

    def publish_probe(self, producer: Producer, own_headers: dict[str, Any]) -> None:
        """Send an expired message with the route and the priority of this one."""
        self._publish_call(producer, own_headers, {**_PROBE, "id": str(uuid4())}, {})

    def _publish_body(self, producer: Producer, own_headers: dict[str, Any], changes: dict[str, Any]) -> None:
        assert self.body is not None
        options = self._options(own_headers, changes) | {
            "content_type": self.body[0],
            "content_encoding": self.body[1],
        }
        producer.publish(payload_bytes(self.body), **options)  # type: ignore[no-untyped-call]

    def _publish_call(
        self, producer: Producer, own_headers: dict[str, Any], changes: dict[str, Any], call: Any
    ) -> None:
        serializer = registry.type_to_name.get(self.body[0] if self.body else self.content_type, "json")
        options = self._options(own_headers, _OF_TASK | changes) | {
            "serializer": serializer,
            "correlation_id": changes["id"],
        }
        producer.publish(((), call, _NO_CANVAS), **options)  # type: ignore[no-untyped-call]

    def _options(self, own_headers: dict[str, Any], changes: dict[str, Any]) -> dict[str, Any]:
        """Return the arguments of kombu's `publish`."""
        options: dict[str, Any] = load_json(self.envelope)  # type: ignore[no-untyped-call]
        options["declare"] = topology.entities(options["declare"])
        for name in destinations.of_message(options):
            if name.startswith("tocsin.") or name.endswith(".pidbox"):
                raise ValueError(f"{name} is not a queue or an exchange of the app's tasks")
        headers = options["headers"]
        headers.pop(BROKER_HEADER, None)
        headers |= own_headers | changes
        if isinstance(
            headers.get("headers"), dict
        ):  # added by Sentry or Datadog, and read by the hook of 0.5.0
            headers["headers"] |= own_headers
        return options | {"retry": False}

    def may_be_queued(self, producer: Producer) -> bool:
        """Return whether a queue that the message was sent to has any messages."""
        declarations = load_json(self.envelope)["declare"]  # type: ignore[no-untyped-call]
        queues = [fields["name"] for fields in declarations if "exchange" in fields]
        return any(topology.depth(producer.connection, name) for name in queues)


@lru_cache(100)
def _broker_id(address: str) -> str:
    try:
        return topology.broker_id(*json.loads(address))
    except ImportError, KeyError, ValueError:  # a transport that this process lacks
        return address


def _task_names(value: Any) -> Iterator[str]:
    """Yield the names of the team's tasks in a canvas."""
    if isinstance(value, dict):
        if isinstance(name := value.get("task"), str) and not name.startswith("celery."):
            yield name
        value = list(value.values())
    for item in value if isinstance(value, list) else ():
        yield from _task_names(item)
