"""Execution of a Celery canvas as a part of a workflow.

Celery decides what is sent. A *recording* (`tocsin_track.recording`) has the messages that it would have published:
first those of `apply_async`, and then those that follow each task. Each message becomes a step, and stays unopened.
The only rule of a canvas here is that of a result backend: a chord continues when all its members have ended.

The canvas ends when no step is left. It has failed if a failure or a skipped task has left it without its result, so
the failure of a callback does not change the outcome, as in Celery.
"""

from __future__ import annotations

import asyncio
import json
import logging
import zlib
from base64 import b64decode
from collections import defaultdict, deque
from collections.abc import Coroutine, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from math import inf
from typing import Any
from uuid import NAMESPACE_URL, uuid5

from tocsin.model.status import Reason
from tocsin.model.tasks.celery_task import APPLY_TASK, CHORD_TASK, FAILURE_TASK, RETRIES_EXCEEDED
from tocsin.workflows.engine.decisions import LOGGER_NAME
from tocsin.workflows.engine.execution import current
from tocsin.workflows.errors import ActivityError, PermanentError
from tocsin.workflows.options import ActivityOptions, changed

OPTIONS = changed(ActivityOptions(), {"timeout": "1h"}, "a Celery task")
NO_HEARTBEAT = (
    "heartbeat has no effect, because the Celery worker sends the heartbeats of its tasks: remove it"
)
MAX_RECORDING_BYTES = 256 * 1024 * 1024  # after decompression
BATCH_MESSAGES, BATCH_INTERVAL = 100, 0.5  # and seconds; replays depend on both
Message = dict[str, Any]
Payload = list[Any]  # a value as a serializer of kombu has written it
_OF_WORKFLOW = ("countdown", "eta", "hasFollowers")  # fields of a message that its sender does not need


@dataclass(slots=True)
class _Chord:
    body: Payload | None = None
    nesting: Any = None
    size: float = inf  # until the last member was sent
    added: int = 0
    parts: dict[str, dict[str, Any]] = field(default_factory=dict)  # by task ID


class CanvasExecution:
    """Steps of one canvas."""

    def __init__(self, options: ActivityOptions) -> None:
        if "max_attempts" not in options.retry_policy.model_fields_set:
            options = options.model_copy(update={"non_retryable": (*options.non_retryable, RETRIES_EXCEEDED)})
        self._workflow = current("workflow.task")
        self._options = options
        self._steps: deque[asyncio.Task[None]] = deque()
        self._chords: dict[str, _Chord] = defaultdict(_Chord)
        self._results: dict[str, Payload] = {}
        self._errors: list[ActivityError] = []
        self._skipped: list[str] = []  # names of tasks

    async def run(self, start: dict[str, Any]) -> Any:
        """Return the payload of the result, a tuple of them for a group, or None. Raises ActivityError.

        `start` is a recording, or a `signature` of which a process of the `app` makes one.
        """
        if "signature" in start:
            start = await self._request({"name": APPLY_TASK, **start})
        recording = _opened(start)
        try:
            self._follow(recording, None)
            while self._steps:
                await self._steps[0]
                self._steps.popleft()
        finally:
            for step in self._steps:
                step.cancel()
        missing = [task_id for task_id in _leaves(recording.get("root")) if task_id not in self._results]
        if self._errors and any(missing):
            first, *later_errors = self._errors
            raise first from (
                ExceptionGroup("other tasks have failed", later_errors) if later_errors else None
            )
        if self._skipped and missing:
            name = self._skipped[0]
            error_text = "the task was not sent: `apply_async` of its class has returned without a message"
            raise ActivityError(name, Reason.PERMANENT, error_text)
        for error in self._errors if not self._workflow.is_replaying else ():
            logging.getLogger(LOGGER_NAME).error(
                "canvas_callback_failed run_id=%s: %s", self._workflow.run_id, error
            )
        return self._result(recording.get("root"))

    def _result(self, ids: Any) -> Any:
        return tuple(map(self._result, ids)) if isinstance(ids, list) else self._results.get(ids)

    def _follow(self, recording: Mapping[str, Any], source: Message | None) -> None:
        """Start the steps of a recording. `source` is the message of the task that has made it."""
        messages = recording["messages"]
        self._skipped += recording.get("skipped", ())
        if len(messages) > BATCH_MESSAGES and self._workflow.patched("tocsin: batches of Celery tasks"):
            self._start(self._start_in_batches(messages))
        else:
            self._start_all(messages)
        for change in recording.get("chords", ()):
            chord = self._chords[change["group"]]
            chord.body, chord.nesting = change.get("body", chord.body), change.get("nesting", chord.nesting)
            chord.size, chord.added = change.get("size", chord.size), chord.added + change.get("added", 0)
            if (part := change.get("part")) and source and part["id"] not in chord.parts:
                chord.parts[part["id"]] = part
                if len(chord.parts) == chord.size + chord.added:
                    parts = sorted(chord.parts.values(), key=lambda part: _or_last(part["index"]))
                    call = {"body": chord.body, "parts": parts, "nesting": chord.nesting, "last": part["id"]}
                    self._start(self._run_step(_with_call(source, CHORD_TASK, change["group"], call)))

    def _start(self, step: Coroutine[Any, Any, None]) -> None:
        self._steps.append(asyncio.create_task(step))

    def _start_all(self, messages: Sequence[Message]) -> None:
        for message in messages:
            self._start(self._run_step(message))

    async def _start_in_batches(self, messages: Sequence[Message]) -> None:
        """Start a batch in each turn of the workflow, so that other runs get between the batches.

        A batch does not wait for the end of the one before it, which would limit the parallel tasks of a group.
        """
        for first in range(0, len(messages), BATCH_MESSAGES):
            await asyncio.sleep(BATCH_INTERVAL if first else 0)
            self._start_all(messages[first : first + BATCH_MESSAGES])

    async def _run_step(self, message: Message) -> None:
        eta = message.get("eta") and datetime.fromisoformat(message["eta"])
        if (delay := (eta - self._workflow.now).total_seconds() if eta else message.get("countdown", 0)) > 0:
            await asyncio.sleep(delay)
        try:
            output = await self._request(
                {name: message[name] for name in message if name not in _OF_WORKFLOW}
            )
        except ActivityError as error:
            self._errors.append(error)
            # In this block, so that a repair takes the step for a consequence of the failure.
            if message["hasFollowers"] and (failure := _failure(error)).get("state") != "IGNORED":
                call = {"message": {name: message[name] for name in ("body", "envelope")}, "failure": failure}
                await self._run_step(_with_call(message, FAILURE_TASK, message["id"], call))
        else:
            recording = _opened(output)
            if "result" in recording:
                self._results[message["id"]] = recording["result"]
            self._follow(recording, message)

    def _request(self, step: dict[str, Any]) -> asyncio.Future[Any]:
        return self._workflow.task({"celery": step}, self._options, name=step["name"])


def _opened(recording: Any) -> dict[str, Any]:
    """Return a recording without its compression. Raises PermanentError."""
    if isinstance(recording, dict) and recording.keys() == {"compressed"}:
        reader = zlib.decompressobj()
        text = reader.decompress(b64decode(recording["compressed"]), MAX_RECORDING_BYTES)
        if not reader.eof:
            raise PermanentError(
                f"the messages of a canvas have more than {MAX_RECORDING_BYTES} bytes: split it"
            )
        recording = json.loads(text)
    if not isinstance(recording, dict) or "messages" not in recording:
        raise PermanentError(
            "a Celery worker with the hook of an earlier release has executed a task, and continues the canvas by "
            "itself: upgrade tocsin or tocsin-track there"
        )
    return recording


def _with_call(source: Message, name: str, subject: str, call: dict[str, Any]) -> Message:
    """Return the message for a task of the hook, with the queue, the headers and the serializer of `source`."""
    return {
        "name": name,
        "id": str(uuid5(NAMESPACE_URL, f"{name}/{subject}")),
        "app": source["app"],
        "hasFollowers": False,
        "envelope": source["envelope"],
        "contentType": source.get("contentType") or source["body"][0],
        "call": call,
    }


def _failure(error: ActivityError) -> dict[str, Any]:
    """Return what the hook has reported of a failure; for any other failure, an exception of Celery."""
    report = error.details if isinstance(error.details, Mapping) else {}
    own = {"exc_module": "celery.exceptions", "exc_type": "TaskError", "exc_message": [error.error]}
    facts = {name: report[name] for name in ("state", "traceback") if name in report}
    return {**facts, "exception": json.dumps(report.get("exception", own))}


def _leaves(ids: Any) -> Iterator[str | None]:
    """Yield the IDs of the tasks that have the result of a canvas; None if `apply_async` has returned none."""
    if isinstance(ids, list):
        for item in ids:
            yield from _leaves(item)
    else:
        yield ids


def _or_last(index: int | None) -> float:
    return inf if index is None else index
