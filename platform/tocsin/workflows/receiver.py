"""Delivery of signals, updates and queries to the functions of one workflow; see `messages`."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from contextlib import nullcontext
from itertools import islice
from typing import Any

from tocsin.workflows import data, messages
from tocsin.workflows.decisions import ContinueAsNew, Decisions, ReadOnly
from tocsin.workflows.definitions import Workflow
from tocsin.workflows.errors import HandlerError, describe, traceback_of
from tocsin.workflows.history import MAX_STORED_NAMES, Event, Kind
from tocsin.workflows.identity import current_update
from tocsin.workflows.loop import Interrupted
from tocsin.workflows.read_only import changes_undone
from tocsin.workflows.stacks import short_stacks, stack_of

log = logging.getLogger(__name__)


class Receiver(Decisions):
    """Workflow that receives messages."""

    def __init__(self, workflow: Workflow[..., Any], run_id: str) -> None:
        super().__init__(workflow, run_id)
        self._refusals: dict[str, dict[str, Any]] = {}  # recorded refusals of updates, by the update's ID
        self.survived_interruptions = 0  # of validators, whose updates were refused

    def _clear(self, now: float = 0.0) -> None:
        super()._clear(now)
        self._main: asyncio.Task[Any] | None = None
        self._next_values: data.Values | None = None  # arguments of the next chapter
        self._unanswered: dict[str, None] = {}  # IDs of updates
        self._update_ids: set[str] = set()
        self._postponed: list[dict[str, Any]] = []  # signals for which only this release has a function
        self._delivered_names: set[str] = set()  # of signals that a replay does not postpone
        self._is_joined = False  # only the function of the last message has run, and the next message follows

    @property
    def _is_finishing(self) -> bool:
        """Whether only functions of signals and updates still run before the next chapter."""
        return self._next_values is not None and self._main is not None and self._main.done()

    @property
    def _is_closed_to_messages(self) -> bool:
        """Whether messages wait for the next chapter, which the changes of this one's functions would not reach."""
        return self._is_finishing or (self.is_leaving and (self.rules >= 4 or self._is_joined))

    def wait_state(self, *, with_source: bool) -> dict[str, Any]:
        """Return where the code waits, its handlers, its pending timers, and messages that have no handler yet.

        `events` is the length of the history, which shows whether a worker of an earlier release has continued it.
        `cancelled` has the times at which the last timers were cancelled, which the history does not record.
        """
        cancelled = {"cancelled": dict(self._timers.cancelled)} if self._timers.cancelled else {}
        handlers = self.handlers
        unhandled = dict.fromkeys(message["name"] for _, message in islice(handlers.early, 1000))
        if self.ended:
            names = [name for name in unhandled if name not in handlers.signals][:MAX_STORED_NAMES]
            return {"unhandled": names, **cancelled} if names else cancelled
        lists: dict[str, Any] = {
            "stacks": short_stacks(self._loop.waiting, with_source=with_source),
            "signals": handlers.signals,
            "queries": handlers.queries,
            "updates": handlers.updates,
            "timers": self._timers,
            "unhandled": unhandled,
        }
        state = {name: list(islice(items, MAX_STORED_NAMES)) for name, items in lists.items() if items}
        return {"events": self.events, **state, **cancelled}

    def query(self, name: str, values: data.Values) -> Any:
        """Return the result of a query as JSON. Raises LookupError for an unknown name, and the function's errors."""
        if name == "stack" and name not in self.handlers.queries:
            return stack_of(self._loop.waiting)
        if name not in self.handlers.queries:
            valid_names = messages.known(self.handlers.queries | {"stack": None})
            raise LookupError(f"this workflow has no query {name}; it has: {valid_names}")
        with changes_undone(self.handlers.queries[name]):
            function = self.handlers.queries[name]
            result = self._call_read_only(messages.call, function, values)
            return self._context.run(data.pack_result, function, result)

    def _call_read_only(self, function: Callable[..., Any], *args: Any) -> Any:
        """Call a function that must not change the workflow."""
        is_volatile = self._is_volatile
        try:
            with self.looking(ReadOnly.QUERY):
                return self._context.run(function, *args)
        finally:
            self._is_volatile = is_volatile

    def _has_name(self, signal: dict[str, Any]) -> bool:
        return signal["name"] in messages.names_in(self.workflow.function)

    def _postpones(self, signal: dict[str, Any]) -> bool:
        """Keep a signal that the release which recorded it could not handle, and return whether it is one.

        Its function would change the recorded decisions, so the signal is passed `again` after the replay.
        """
        if "again" in signal:
            self._postponed = self._postponed[1:]
        elif signal["name"] in self._delivered_names:
            return False
        elif (signal.get("known") is False and self._has_name(signal)) or (
            signal.get("unhandled") and signal["name"] in self.handlers.signals
        ):
            self._postponed.append(signal)
            return True
        return False

    def _expect_functions(self) -> None:
        """Raise HandlerError if a replay has ignored a signal that another release could handle."""
        for _, message in self.handlers.early:
            if message.get("known") and not self._has_name(message):
                raise HandlerError(self.events, message["name"])

    def _receive(self, kind: Kind, message: dict[str, Any]) -> None:
        """Start the function of a message, refuse the message, or let it wait."""
        if kind is Kind.UPDATE:
            self._update_ids.add(message["id"])
            self._update(message)
        elif "refusal" in message:
            self.decide(Kind.REFUSED, name=message["name"], error=message["refusal"])
        elif (
            self.rules >= 3 and message["name"] in self.handlers.updates.keys() - self.handlers.signals.keys()
        ):
            self.decide(Kind.REFUSED, name=message["name"], error="it is an update: send it as one")
        elif (function := self.handlers.signals.get(message["name"])) is None or self._is_closed_to_messages:
            self.handlers.early.append((kind, message))
        else:
            self._handler_task(self._handle(function, message))

    def _deliver_early(self) -> None:
        """Deliver the waiting messages in their order, now that the code has defined functions and waits."""
        waiting, self.handlers.early, self.handlers.has_new_function = self.handlers.early, deque(), False
        while waiting and not (self.ended or self.handlers.has_new_function):
            self._receive(*waiting.popleft())
            self._loop.run()
        self.handlers.early += waiting

    def _take_early_updates(self) -> bool:
        """Handle the updates that arrived before the code had a function for updates; before rules 3."""
        if self.rules >= 3 or not self.handlers.early or not self.handlers.updates or self._is_finishing:
            return False
        early = self.handlers.take_early(Kind.UPDATE)
        for update in early:
            self._update(update)
        return bool(early)

    def _update(self, update: dict[str, Any]) -> None:
        handler, number = self.handlers.updates.get(update["name"]), update["id"]
        if "refusal" not in update and self.rules >= 2 and self._must_wait(handler, update):
            self.handlers.early.append((Kind.UPDATE, update))
        elif (error := update.get("refusal") or self._refusal(handler, update)) is not None:
            flags = {"refused": self.rules >= 2, "unknown": self.rules >= 3 and handler is None}
            self.decide(Kind.UPDATED, id=number, error=error, **{name: True for name in flags if flags[name]})
        else:
            assert handler is not None
            self._unanswered[number] = None
            self._handler_task(self._answer(handler.function, update))

    def _must_wait(self, handler: messages.Update | None, update: dict[str, Any]) -> bool:
        """Return whether an update waits for its function. A name that the code does not contain is refused."""
        if self._is_closed_to_messages:
            return True
        if handler is not None or self.rules < 3 or update["name"] in self.handlers.signals:
            return not self.handlers.updates
        if self.is_replaying:
            return not self._refusals.get(update["id"], {}).get("unknown")
        return update["name"] in messages.names_in(self.workflow.function)

    def _refusal(self, handler: messages.Update | None, update: dict[str, Any]) -> str | None:
        """Return the reason for refusing an update. The validator runs once; a replay uses its recorded result."""
        if self.is_replaying and self.rules >= 2 and (handler or update["id"] in self._refusals):
            return self._refusals.get(update["id"], {}).get("error")
        if handler is None:
            return f"this workflow has no update {update['name']}; it has: {messages.known(self.handlers.updates)}"
        try:
            if handler.check is not None:
                with changes_undone(handler.check) if self.rules >= 2 else nullcontext():
                    self._call_read_only(handler.validate, update)
        except Interrupted:
            self.survived_interruptions += 1
            return f"the validator of {update['name']} did not return"
        except Exception as error:
            return describe(error)
        return None

    async def _answer(self, function: Callable[..., Any], update: dict[str, Any]) -> None:
        outcome: dict[str, Any]
        has_begun_in_time = not self.ended
        current_update.set(update["id"])
        try:
            args, kwargs = self.arguments(function, update)
            result = function(*args, **kwargs)
            result = await result if asyncio.iscoroutine(result) else result
            result = data.pack_result(function, result) if self.rules >= 3 else data.to_json(result)
            outcome = {"result": self.within_limit(result, f"the result of the update {update['name']}")}
        except ContinueAsNew:
            raise
        except BaseException as error:
            outcome = {"error": describe(error)}
            if isinstance(error, Exception) and self.must_log(error):
                log.exception("update_failed update=%s run_id=%s", update["name"], self._own_run_id)
                outcome["traceback"] = traceback_of(error)
        if self._loop.closed:
            return
        self._unanswered.pop(update["id"], None)
        if not self.ended:
            self.decide(Kind.UPDATED, id=update["id"], **outcome)
        elif has_begun_in_time:
            self._answer_before_end({"id": update["id"], **outcome, "late": True})

    def _answer_before_end(self, answer: dict[str, Any]) -> None:
        """Record the outcome of an update that has finished in the last step, after the main function.

        The update of a failed workflow stays open for a repair. So does one whose requests may have been discarded.
        """
        ending = self._decided[-1].kind if self._decided else None
        if ending in (Kind.SUCCEEDED, Kind.CANCELLED) and not self._has_lost_decision:
            self._decided.insert(-1, Event(kind=Kind.UPDATED, at=self.now, data=answer))
