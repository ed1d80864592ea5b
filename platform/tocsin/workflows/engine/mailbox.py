"""Delivery of signals, updates and queries to the functions of one workflow; see `messages`."""

from __future__ import annotations

import asyncio
import logging
import weakref
from collections import deque
from collections.abc import Coroutine, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from inspect import iscoroutinefunction
from itertools import islice
from typing import Any

from tocsin.workflows import messages
from tocsin.workflows.engine.decisions import ContinueAsNew, Decisions, Position
from tocsin.workflows.engine.earlier_calls import digest_of
from tocsin.workflows.engine.identity import current_update
from tocsin.workflows.engine.read_only import changes_undone
from tocsin.workflows.engine.stacks import stack_of
from tocsin.workflows.errors import HandlerError, describe, traceback_of
from tocsin.workflows.event_loop.loop import Closed, Interrupted
from tocsin.workflows.history.event_data import Continued, EventData
from tocsin.workflows.history.events import Event, Kind, without
from tocsin.workflows.messages import Function, Message, Update
from tocsin.workflows.values import data

log = logging.getLogger(__name__)
_MAX_EXAMINED_MESSAGES = 1000  # for `unhandled_names`, which each workflow task reads


class Mailbox:
    """Functions for the messages of one workflow, and the messages that wait for a function."""

    def __init__(self, owner: Decisions) -> None:
        self._owner_reference = weakref.ref(owner)  # a cycle would leave both to the garbage collector
        self.refusals: dict[str, EventData] = {}  # recorded refusals of updates, by the update's ID
        self._refusal_positions: dict[tuple[int, str], Position] = {}  # by chapter and the update's ID
        self._signal_refusals: dict[int, EventData] = {}  # by the number of the input that they follow
        self._refused_calls: dict[Position, EventData] = {}
        self._search_positions: set[Position] = set()  # at which a replay searches the waiting messages
        self.survived_interruptions = 0  # of validators, whose updates were refused
        self.clear()

    def clear(self) -> None:
        """Reset the state for a new chapter."""
        self.signals: dict[str, Function] = {}
        self.queries: dict[str, Function] = {}
        self.updates: dict[str, Update] = {}
        self.postponed: list[EventData] = []  # signals for which only this release has a function
        self.delivered_names: set[str] = set()  # of signals that a replay does not postpone
        self.is_joined = False  # only the function of the last message has run, and the next message follows
        self._waiting: deque[Message] = deque()  # without a function yet, in the order of arrival
        self._needs_search = False  # a waiting message may have become deliverable
        self._running: set[asyncio.Task[Any]] = set()  # functions of signals and updates
        self._unanswered: dict[str, None] = {}  # IDs of updates
        self._update_ids: set[str] = set()

    @property
    def _owner(self) -> Decisions:
        """Workflow of this mailbox. A coroutine keeps it in a variable, since the garbage collector may close it."""
        owner = self._owner_reference()
        assert owner is not None
        return owner

    @property
    def all_handlers_finished(self) -> bool:
        """Whether no function of a signal or an update is still running."""
        return not self._running

    @property
    def other_handlers_run(self) -> bool:
        """Whether a function of a signal or an update is running in another task than the caller's."""
        loop = self._owner.loop
        return any(not task.done() and task is not asyncio.current_task(loop) for task in self._running)

    @property
    def unhandled_names(self) -> list[str]:
        """Distinct names of the oldest waiting messages."""
        oldest = islice(self._waiting, _MAX_EXAMINED_MESSAGES)
        return list(dict.fromkeys(message["name"] for _, message in oldest))

    def has_received(self, update_id: str) -> bool:
        """Return whether this chapter has received the update."""
        return update_id in self._update_ids

    # Start and end of a chapter.

    def begin_chapter(self, first_event: Continued) -> None:
        """Take the messages in the data of a chapter's first event."""
        self._waiting.extend(item for item in messages.listed_in(first_event) if not self._postpones(item[1]))
        self._update_ids.update(update["id"] for update in first_event.get("updates", ()))

    def end_chapter(self) -> list[Message]:
        """Fail the updates in progress, and return the messages for the next chapter."""
        for update_id in self._unanswered:
            error = "the workflow continued as new while this update was still waiting"
            self._owner.decide(Kind.UPDATED, id=update_id, error=error)
        waiting = [*((Kind.SIGNAL, signal) for signal in self.postponed), *self._waiting]
        return [(kind, without(message, "again", "joined")) for kind, message in waiting]

    @property
    def _is_closed(self) -> bool:
        """Whether messages wait for the next chapter, which the changes of this one's functions would not reach."""
        owner = self._owner
        return owner.is_finishing or (
            owner.is_leaving and (owner.rules.holds_messages_in_cleanup or self.is_joined)
        )

    # Signals that only some releases of the team's code can handle.

    def mark_signals(self, event: Event) -> None:
        """Record in a new input whether this code can handle its signals."""
        for signal in [event.data] if event.kind is Kind.SIGNAL else event.data.get("signals", ()):
            signal["known"] = self._has_name(signal)
            signal.pop("unhandled", None)
        if event.kind is Kind.SIGNAL and event.data["name"] not in self.signals:
            event.data["unhandled"] = True

    def expect_functions(self) -> None:
        """Raise HandlerError if a replay has ignored a signal that another release could handle."""
        for _, message in self._waiting:
            if message.get("known") and not self._has_name(message):
                raise HandlerError(self._owner.events, message["name"])

    def knows_signal(self, name: str) -> bool:
        """Return whether the code has a function for this signal, or may still define one."""
        return name in self.signals or self._has_name({"name": name})

    def _has_name(self, message: EventData) -> bool:
        return message["name"] in messages.names_in(self._owner.workflow.function)

    def _postpones(self, signal: EventData) -> bool:
        """Keep a signal that the release which recorded it could not handle, and return whether it is one.

        Its function would change the recorded decisions, so the signal is passed `again` after the replay.
        """
        if "again" in signal:
            self.postponed = self.postponed[1:]
        elif signal["name"] in self.delivered_names:
            return False
        elif (signal.get("known") is False and self._has_name(signal)) or (
            signal.get("unhandled") and signal["name"] in self.signals
        ):
            self.postponed.append(signal)
            return True
        return False

    # Delivery.

    def receive(self, event: Event) -> None:
        """Start the function of a message, refuse the message, or let it wait."""
        message = event.data
        refusal = self._signal_refusals.pop(self._owner.events, None)
        # After a signal that had no function, the refusal may be that of an earlier one.
        if (
            refusal
            and refusal["name"] == message["name"]
            and "known" in message
            and "unhandled" not in message
        ):
            message = message | {"refusal": refusal["error"]}
        if not self._postpones(message):
            self._deliver(event.kind, message)

    def deliver_waiting(self) -> bool:
        """Deliver the waiting messages in their order if a function is new or a refusal is due; else return False."""
        if self._search_positions and (position := self._owner.position) in self._search_positions:
            self._search_positions.remove(position)
            self._needs_search = True
        if not (self._needs_search and (owner := self._owner).rules.keeps_message_order):
            return False
        waiting = self._waiting
        self._waiting = deque()
        self._needs_search = False
        while waiting and not (owner.ended or self._needs_search):
            self._deliver(*waiting.popleft())
            owner.loop.run()
        self._waiting += waiting
        return True

    def deliver_unordered_updates(self) -> bool:
        """Deliver the waiting updates in a chapter without `keeps_message_order`; return whether there were any."""
        if not self.updates or self._owner.rules.keeps_message_order or self._owner.is_finishing:
            return False
        updates = self._take_waiting(Kind.UPDATE)
        for update in updates:
            self._update(update)
        return bool(updates)

    def _deliver(self, kind: Kind, message: EventData) -> None:
        owner = self._owner
        name = message["name"]
        if kind is Kind.UPDATE:
            self._update_ids.add(message["id"])
            self._update(message)
        elif "refusal" in message:
            owner.decide(Kind.REFUSED, name=name, error=message["refusal"])
        elif owner.rules.refuses_update_as_signal and name in self.updates and name not in self.signals:
            owner.decide(Kind.REFUSED, name=name, error="it is an update: send it as one")
        elif name not in self.signals or self._is_closed:
            self._waiting.append((kind, message))
        else:
            self._start(self._handle(self.signals[name], message))

    def _take_waiting(self, kind: Kind, name: str | None = None) -> list[EventData]:
        """Remove and return the waiting messages of this kind, and of this name if one is given."""
        waiting = self._waiting
        self._waiting = deque()
        matches = []
        for message in waiting:
            if message[0] is kind and name in (None, message[1]["name"]):
                matches.append(message[1])
            else:
                self._waiting.append(message)
        return matches

    def _start(self, handler: Coroutine[Any, Any, Any]) -> None:
        task = self._owner.start_task(handler)
        self._running.add(task)
        task.add_done_callback(self._running.discard)

    # Signals.

    def define_signal(self, name: str, function: Function) -> None:
        """Set the function for signals of this name, and pass it those that arrived earlier."""
        self._owner.may_decide()
        self.signals[name], self._needs_search = function, True
        rules = self._owner.rules
        signals = self._deliverable() if rules.keeps_message_order else self._take_waiting(Kind.SIGNAL, name)
        for signal in signals:
            function = self.signals[signal["name"]]
            if not (rules.delivers_on_definition and messages.has_its_variables(function)):
                self._start(self._handle(function, signal))
            elif (coroutine := self._call(function, signal)) is not None:
                self._start(self._finish(coroutine, signal))

    def expect_refused_signal(self, refusal: EventData, position: Position) -> None:
        """Repeat the recorded refusal of a signal, also if its function now accepts the arguments.

        Only the `digest` shows which of the signals that have waited was refused.
        """
        if position.earlier_decisions == 0:
            self._signal_refusals[position.input_number] = refusal
        if "digest" in refusal:
            self._refused_calls[position] = refusal

    def _deliverable(self) -> Iterator[EventData]:
        """Remove and yield the first waiting signals whose functions can run now; others wait for the next pause."""
        place = 0
        while place < len(self._waiting):
            kind, signal = self._waiting[place]
            function = self.signals.get(signal["name"]) if kind is Kind.SIGNAL else None
            if function is None and not self._has_name(signal):
                place += 1
            elif (
                function is None or iscoroutinefunction(function) or not messages.has_its_variables(function)
            ):
                return
            else:
                del self._waiting[place]
                yield signal

    async def _handle(self, function: Function, signal: EventData) -> None:
        if (coroutine := self._call(function, signal)) is not None:
            await self._finish(coroutine, signal)

    def _call(self, function: Function, signal: EventData) -> Coroutine[Any, Any, Any] | None:
        """Call the function of a signal; return the coroutine of an async one. Refuse invalid arguments."""
        owner = self._owner
        name = signal["name"]
        recorded = self._refused_calls.get(owner.position) if owner.is_replaying else None
        if recorded and (recorded["name"], recorded["digest"]) == (name, digest_of(signal)):
            owner.decide(Kind.REFUSED, name=name, error=recorded["error"], digest=recorded["digest"])
            return None
        try:
            args, kwargs = owner.arguments(function, signal)
        except Exception as error:
            is_mismatch = isinstance(
                error, TypeError | ValueError
            )  # pydantic passes on a validator's other ones
            if not (is_mismatch or owner.rules.refuses_unreadable_signals):
                raise
            text = str(error) if is_mismatch else describe(error)
            owner.decide(Kind.REFUSED, name=name, error=text, digest=digest_of(signal))
            return None
        with _failing(self._owner, signal):
            result = function(*args, **kwargs)
            return result if asyncio.iscoroutine(result) else None
        return None

    async def _finish(self, coroutine: Coroutine[Any, Any, Any], signal: EventData) -> None:
        with _failing(self._owner, signal):
            await coroutine

    # Queries.

    def define_query(self, name: str, function: Function) -> None:
        """Set the function for queries of this name. A waiting update with that name is refused at the next pause."""
        if name not in self.queries and self._owner.rules.refuses_misdirected_updates:
            self._needs_search |= any(
                kind is Kind.UPDATE and message["name"] == name for kind, message in self._waiting
            )
        self.queries[name] = function

    def query(self, name: str, values: Mapping[str, Any]) -> Any:
        """Return the result of a query as JSON. Raises LookupError for an unknown name, and the function's errors."""
        owner = self._owner
        if name == "stack" and name not in self.queries:
            return stack_of(owner.loop.waiting)
        if name not in self.queries:
            valid_names = messages.known(self.queries | {"stack": None})
            raise LookupError(f"this workflow has no query {name}; it has: {valid_names}")
        with changes_undone(self.queries[name]):
            function = self.queries[name]
            result = owner.call_read_only(messages.call, function, values)
            return owner.call(data.pack_result, function, result)

    # Updates.

    def define_update(self, name: str, handler: Update[..., Any]) -> None:
        """Set the function for updates of this name."""
        self.updates[name], self._needs_search = handler, True

    def expect_refusal(self, refusal: EventData, chapter: int, position: Position) -> None:
        """Repeat a recorded refusal at its position, because the replaying code may define other functions."""
        self.refusals[refusal["id"]] = refusal
        self._refusal_positions[chapter, refusal["id"]] = position
        self._search_positions.add(position)

    def _update(self, update: EventData) -> None:
        handler = self.updates.get(update["name"])
        rules = self._owner.rules
        if "refusal" not in update and rules.lets_updates_wait and self._must_wait(handler, update):
            self._waiting.append((Kind.UPDATE, update))
        elif (error := update.get("refusal") or self._refusal(handler, update)) is not None:
            flags: EventData = {"refused": True} if rules.validates_once else {}
            # Repairs and release 0.3.0 refuse an unknown update on arrival; a misdirected one may have waited.
            if handler is None and rules.awaits_own_update_function and not self._other_kind(update):
                flags["unknown"] = True
            self._owner.decide(Kind.UPDATED, **flags | {"id": update["id"], "error": error})
        else:
            assert handler is not None
            self._unanswered[update["id"]] = None
            self._start(self._answer(handler.function, update))

    def _must_wait(self, handler: Update | None, update: EventData) -> bool:
        """Return whether an update waits for its function. A name that the code does not contain is refused."""
        if self._is_closed:
            return True
        owner = self._owner
        if not owner.rules.awaits_own_update_function:
            return not self.updates
        if owner.is_replaying:
            if position := self._refusal_positions.get((owner.chapter, update["id"])):
                return owner.position < position
            if update["id"] not in self.refusals:
                return handler is None
        if handler:
            return False
        if self._other_kind(update):
            return not (self.updates or owner.rules.refuses_misdirected_updates)
        if owner.is_replaying:
            return not self.refusals[update["id"]].get("unknown")
        return self._has_name(update)

    def _other_kind(self, update: EventData) -> str | None:
        """Return `signal` or `query` if the update has the name of such a function."""
        if update["name"] in self.signals:
            return "signal"
        is_query = update["name"] in self.queries and self._owner.rules.refuses_misdirected_updates
        return "query" if is_query else None

    def _refusal(self, handler: Update | None, update: EventData) -> str | None:
        """Return the reason for refusing an update. The validator runs once; a replay uses its recorded result."""
        owner = self._owner
        if owner.is_replaying and owner.rules.validates_once and (handler or update["id"] in self.refusals):
            return self.refusals.get(update["id"], {}).get("error")
        if handler is None:
            if kind := self._other_kind(update):
                return f"{update['name']} is a {kind}, not an update: send it as one"
            return f"this workflow has no update {update['name']}; it has: {messages.known(self.updates)}"
        try:
            if handler.check is not None:
                with changes_undone(handler.check) if owner.rules.validates_once else nullcontext():
                    owner.call_read_only(handler.validate, update)
        except Interrupted:
            self.survived_interruptions += 1
            return f"the validator of {update['name']} did not return"
        except Exception as error:
            return describe(error)
        return None

    async def _answer(self, function: Function, update: EventData) -> None:
        outcome: EventData
        owner = self._owner
        has_begun_in_time = not owner.ended
        current_update.set(update["id"])
        try:
            args, kwargs = owner.arguments(function, update)
            result = function(*args, **kwargs)
            result = await result if asyncio.iscoroutine(result) else result
            result = (
                owner.checked(data.pack_result, function, result)
                if owner.rules.checks_round_trip
                else data.to_json(result)
            )
            outcome = {"result": owner.within_limit(result, f"the result of the update {update['name']}")}
        except ContinueAsNew:
            raise
        except BaseException as error:
            outcome = {"error": describe(error)}
            if isinstance(error, Exception) and owner.must_log(error):
                log.exception("update_failed update=%s run_id=%s", update["name"], owner.own_run_id)
                outcome["traceback"] = traceback_of(error)
        if owner.loop.closed:
            return
        self._unanswered.pop(update["id"], None)
        if not owner.ended:
            owner.decide(Kind.UPDATED, **outcome | {"id": update["id"]})
        elif has_begun_in_time:
            owner.answer_before_end({"id": update["id"], **outcome, "late": True})


@contextmanager
def _failing(workflow: Decisions, signal: EventData) -> Iterator[None]:
    """Fail the workflow if the function of a signal raises."""
    try:
        yield
    except ContinueAsNew, asyncio.CancelledError, Closed, GeneratorExit:
        raise
    except BaseException as error:
        workflow.fail(error, f"signal {signal['name']}: ")
