"""Reading of a workflow's history and inbox in a workflow task, with decoded values.

A message that this worker cannot decode is left to other workers, which may have its key, for UNREADABLE_WAIT. Then
it is refused, so that it does not block the workflow. A worker without a codec refuses only queries: installing the
codec makes the other messages readable. A cancellation waits for no message.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from datetime import timedelta

from tocsin import clock
from tocsin.ids import RunKey
from tocsin.store.attempts.records import Claimed
from tocsin.store.workflows.workflow_tasks import HistoryPage, HistoryRequest
from tocsin.workflows.catalog import Catalog
from tocsin.workflows.codec import Values
from tocsin.workflows.engine import repair
from tocsin.workflows.errors import CodecError
from tocsin.workflows.history.event_data import from_json
from tocsin.workflows.history.events import MESSAGES, Event, Kind, json_size, without
from tocsin.workflows.history.rules import rules_of_chapter
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.workflows.journal import Journal
from tocsin_tasks.workflows.value_budget import ValueBudget
from tocsin_tasks.workflows.waiting import wait_for_any
from tocsin_tasks.workflows.workflow_code import WorkflowCode

UNREADABLE_WAIT = timedelta(seconds=10)
# Time that a workflow task still has after each part of work that grows with the history.
PROGRESS_SECONDS = 120.0


@dataclass(frozen=True, slots=True, eq=False)
class Reader:
    """Reader for one workflow task."""

    attempt: Attempt
    journal: Journal
    code: WorkflowCode
    budget: ValueBudget
    catalog: Catalog

    async def read(self, key: RunKey, after: int = 0) -> HistoryPage:
        """Return the inbox, and the events from number `after` on or the last chapter.

        Raises ShardUnavailableError, and CodecError for a value that another worker must read.
        """
        # An inbox of any size is read in the end, because each repeated workflow task allows more time.
        extra_seconds = min(self.attempt.claimed.passed_on_seconds, PROGRESS_SECONDS)
        # Held slots would keep the batches of claims and reads small.
        async with self.attempt.without_slot():
            page = await self.page(HistoryRequest(key=key, after=after, extra_seconds=extra_seconds))
        await self.code.with_codec(open_page, page, self.code.values)
        if page.unreadable:
            raise CodecError(page.unreadable)
        while page.has_more:
            await self.progressed()
            last = page.first + len(page.history) - 1
            next_page = await self.page(HistoryRequest(key=key, after=last + 1, with_inbox=False))
            await self.code.with_codec(open_page, next_page, self.code.values)
            page.history += next_page.history
            page.has_more = next_page.has_more
        return page

    async def page(self, request: HistoryRequest) -> HistoryPage:
        """Return one page with encoded values."""
        return await self.completed(await self.journal.read(request), request)

    async def completed(self, page: HistoryPage, request: HistoryRequest) -> HistoryPage:
        """Return the page of a request with its large values."""
        if not page.is_incomplete:
            return page
        return await self._load(
            lambda: self.journal.read_large(request),
            lambda whole: sum(event.size for event in (*whole.history, *whole.inbox, *whole.queries)),
        )

    async def whole_claim(self) -> Claimed:
        """Return the claim with the arguments of the workflow's start."""
        if not (claimed := self.attempt.claimed).is_outline:
            return claimed
        return await self._load(
            lambda: self.journal.with_whole_task(claimed), lambda whole: json_size(whole.task)
        )

    async def _load[T](self, read: Callable[[], Awaitable[T]], size_of: Callable[[T], int]) -> T:
        """Read large values when the budget has room. The wait takes neither a slot nor the task's time."""

        async def read_in_turn() -> T:
            async with self.budget.turn(self):
                self.budget.add(self, size_of(values := await read()))
                return values

        loading = asyncio.create_task(read_in_turn())
        try:
            async with self.attempt.without_slot():
                while not loading.done():
                    await wait_for_any([loading], PROGRESS_SECONDS / 4)
                    await self.progressed()
        finally:
            loading.cancel()
        return loading.result()

    async def with_late_messages(self, inputs: list[Event]) -> list[Event]:
        """After an undone end, make senders wait, and add the messages that have arrived since the inputs were read.

        Steady messages would otherwise undo each further end.
        """
        if not any(event.precedes for event in inputs):
            return inputs
        await self.journal.delay_messages(self.attempt.claimed.lease)
        page = await self.read(self.attempt.key, -1)
        items = {(event.kind, event.item) for event in inputs}
        if page.hold == "pause":
            return inputs
        late = [
            event for event in page.inbox if event.kind in MESSAGES and (event.kind, event.item) not in items
        ]
        precedes = max((event.precedes for event in inputs if event.kind in MESSAGES), default=0)
        return [
            replace(event, precedes=precedes) if event.kind in MESSAGES else event for event in inputs + late
        ]

    async def progressed(self) -> None:
        """Extend the timeout of the workflow task, which must not limit the size of a history."""
        if self.attempt.deadline - clock.monotonic() < PROGRESS_SECONDS / 2:
            self.attempt.deadline = clock.monotonic() + PROGRESS_SECONDS
            await self.journal.extend(self.attempt.claimed.lease, timedelta(seconds=PROGRESS_SECONDS))


def open_page(page: HistoryPage, values: Values) -> None:
    """Decode the values of a page; its inbox ends before a message that must wait. Raises CodecError.

    Raises NewerRulesError for a chapter that this worker must leave alone, also if it would not replay that chapter.
    """
    page.history = [values.opened(event) for event in page.history]
    for event in page.history:
        if event.kind in (Kind.STARTED, Kind.CONTINUED):
            rules_of_chapter(event.data)
    stored = page.inbox
    page.inbox = []
    try:
        for event in stored:
            page.inbox.append(_opened(event, values, may_wait=page.hold != Kind.CANCEL))
        page.queries = [_opened(query, values, may_wait=True) for query in page.queries]
    except CodecError as error:
        page.unreadable = str(error)
        page.queries = []


def _opened(event: Event, values: Values, *, may_wait: bool) -> Event:
    if event.kind is Kind.REPAIR:
        return replace(event, data=from_json(repair.opened(event.data, values.open)))
    try:
        return values.opened(event)
    except CodecError as error:
        if event.kind not in (*MESSAGES, Kind.QUERY):
            raise
        refusal = f"the {event.kind} {event.data['name']} cannot be read: {error}"
        waits_for_codec = not values.has_codec and event.kind is not Kind.QUERY
        if may_wait and (waits_for_codec or clock.now() - event.at < UNREADABLE_WAIT):
            raise CodecError(refusal) from error
        return replace(event, data=without(event.data, "args", "kwargs") | {"refusal": refusal})
