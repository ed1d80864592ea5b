"""Random batches that continue after an item has failed, and raise at their end; see `test_random_batches`.

Each effect is a line `effect FUNCTION WORK KEY REFERENCE` in the ledger. WORK names what a user wants done once, whatever
the other arguments are.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from dataclasses import asdict, dataclass
from datetime import timedelta
from typing import Any
from uuid import uuid4

from tocsin import ActivityError, PermanentError, activity, workflow
from workflows.effects import Ledger

SHAPES = ("loop", "loop", "gather", "semaphore", "pool", "as_completed", "two_phases")
PLACES = ("inline", "inline", "inline", "child", "team_child", "handle", "detached")
# The reference of a payment. Those of the first kind are the same work with any time and any random UUID.
STABLE_REFERENCES = (
    "fixed",
    "logged",
    "time",
    "text_with_time",
    "expiry",
    "unix_time",
    "receipt",
    "uuid",
    "hex",
    "batch_uuid",
)
REFERENCES = (*STABLE_REFERENCES, "counter", "previous_result", "second", "side_effect")
NUMBERS = ("number", "named_number")  # results of a call whose arguments name no item
SHORT_UUID = "short_uuid"  # a random value that tocsin does not recognize in the arguments
SUMMARIES = ("none", "fixed", "successes", "chain", "finally")


@dataclass
class Batch:
    """Items that are checked and then paid, and a summary."""

    name: str
    items: list[str]
    failing: list[str]  # until the ledger is fixed
    shape: str
    at_a_time: int
    place: str  # of each payment
    reference: str
    has_one_attempt: bool
    stamps_check: bool
    reports_failures: bool
    summary: str
    is_child: bool

    @property
    def may_change_arguments(self) -> bool:
        is_stable = self.reference in (*STABLE_REFERENCES, *NUMBERS, SHORT_UUID)
        return not is_stable or self.summary not in ("none", "fixed")

    @property
    def work(self) -> set[str]:
        """Return the work that the batch must have done in the end."""
        summaries = {"none": (), "chain": ("summary", "archive")}.get(self.summary, ("summary",))
        return {f"{self.name}:{name}" for name in (*self.items, *summaries)}


def generate(chance: random.Random) -> list[dict[str, Any]]:
    """Return up to three batches, of which the first has a failing item."""
    batches = []
    for number in range(chance.choice((1, 1, 2, 3))):
        items = list("abcdef"[: chance.randint(2, 6)])
        is_stable = chance.random() < 0.5
        batch = Batch(
            name=f"b{number}",
            items=items,
            failing=chance.sample(items, chance.randint(0 if number else 1, 2)),
            shape=chance.choice(SHAPES),
            at_a_time=chance.randint(1, 3),
            place=chance.choice(PLACES),
            reference=chance.choice(STABLE_REFERENCES if is_stable else REFERENCES),
            has_one_attempt=chance.random() < 0.5,
            stamps_check=chance.random() < 0.3,
            reports_failures=chance.random() < 0.2,
            summary=chance.choice(SUMMARIES[:2] if is_stable else SUMMARIES),
            is_child=chance.random() < 0.25,
        )
        batches.append(asdict(batch))
    return batches


def add_numbers(batches: list[dict[str, Any]], chance: random.Random) -> None:
    """Let some batches pay with a number that they request for each item.

    After a common first phase nothing relates a number to its item, so such a repair stops; see `test_repair_stops`.
    """
    for batch in batches:
        if chance.random() < 0.25 and batch["reference"] != "uuid" and batch["shape"] != "two_phases":
            batch["reference"] = chance.choice(NUMBERS)


def shorten_uuids(batches: list[dict[str, Any]], chance: random.Random) -> None:
    """Let some batches pay with a part of a UUID. After a common first phase, such a repair stops as well."""
    for batch in batches:
        if (
            chance.random() < 0.25
            and batch["reference"] in STABLE_REFERENCES
            and batch["shape"] != "two_phases"
        ):
            batch["reference"] = SHORT_UUID


def _text(reference: Any) -> str:
    return str(reference).replace(" ", "_") or "-"


def _record(tag: str, function: str, work: str, reference: Any) -> str:
    Ledger(tag).add(f"effect {function} {work} {activity.info().run_id} {_text(reference)}")
    return f"{function}-{work}-{len(Ledger(tag).lines())}"


@activity
def check(tag: str, work: str, is_failing: bool, at: str) -> str:
    if is_failing and not Ledger(tag).is_fixed:
        raise PermanentError("the service is down")
    return f"receipt-{work}"


@activity
def pay(tag: str, work: str, reference: Any) -> str:
    return _record(tag, "pay", work, reference)


@activity(max_attempts=1)
def wire(tag: str, work: str, reference: Any) -> str:
    return _record(tag, "wire", work, reference)


@activity
def summarize(tag: str, work: str, content: Any) -> str:
    return _record(tag, "summarize", work, content)


@activity(max_attempts=1)
def archive(tag: str, work: str, content: Any) -> str:
    return _record(tag, "archive", work, content)


@activity
def publish(tag: str, references: dict[str, Any]) -> None:
    for work, reference in references.items():
        Ledger(f"{tag}-published").add(f"{work} {_text(reference)}")


@activity
def next_number(tag: str, batch: str, name: str) -> str:
    """Return a new value for each call, whose arguments do not name an item."""
    return f"uuid-{uuid4()}"


@activity
def report(work: str) -> None:
    pass


@workflow
async def payment(tag: str, work: str, reference: Any, has_one_attempt: bool, waits: bool) -> str:
    signals: list[bool] = []

    @workflow.signal
    def proceed() -> None:
        signals.append(True)

    await workflow.until(lambda: signals or not waits)
    return await (wire if has_one_attempt else pay)(tag, work, reference)


class _Execution:
    """State of one batch."""

    def __init__(self, tag: str, batch: Batch) -> None:
        self._tag, self._batch = tag, batch
        self._count, self._previous_result = 0, ""
        self._batch_id = workflow.uuid4() if batch.reference == "batch_uuid" else None
        self.paid: list[str] = []
        self.references: dict[str, Any] = {}
        self.errors: list[Exception] = []

    async def run(self) -> None:
        batch = self._batch
        if batch.shape == "two_phases":
            receipts = await asyncio.gather(*map(self._check, batch.items))
            for item, receipt in zip(batch.items, receipts, strict=True):
                await self._pay(item, receipt)
        else:
            await _for_each(batch, self._process)

    async def _process(self, item: str) -> None:
        await self._pay(item, await self._check(item))

    async def _check(self, item: str) -> str | None:
        batch = self._batch
        at = workflow.now().isoformat() if batch.stamps_check else ""
        try:
            return await check(self._tag, f"{batch.name}:{item}", item in batch.failing, at)
        except ActivityError as error:
            self.errors.append(error)
            if batch.reports_failures:
                await report(f"{batch.name}:{item}")
        return None

    async def _pay(self, item: str, receipt: str | None) -> None:
        if receipt is None:
            return
        batch, work = self._batch, f"{self._batch.name}:{item}"
        self._count += 1
        if batch.reference in NUMBERS:
            name = str(workflow.uuid4()) if batch.reference == "named_number" else ""
            arguments = (self._tag, work, await next_number(self._tag, batch.name, name))
        else:
            arguments = (self._tag, work, self._reference(receipt))
        # A UUID is kept in a form that tocsin cannot replace when it leaves the workflow.
        is_uuid = batch.reference in ("uuid", "hex")
        self.references[work] = arguments[2].upper() if is_uuid else arguments[2]
        of_child = (*arguments, batch.has_one_attempt, batch.place == "handle")
        match batch.place:
            case "inline":
                self._previous_result = await (wire if batch.has_one_attempt else pay)(*arguments)
            case "child":
                self._previous_result = await payment.child(*of_child)
            case "team_child":
                await payment.with_options(workflow_id=f"{self._tag}:{work}").child(*of_child)
            case "handle":
                handle = await payment.start_child(*of_child)
                await handle.signal("proceed")
                await handle
            case _:
                payment.detached(*of_child)
        self.paid.append(item)

    def _reference(self, receipt: str) -> Any:
        references: dict[str, Callable[[], Any]] = {
            "fixed": lambda: "salary",
            "logged": lambda: workflow.logger.debug("%s %s", workflow.now(), workflow.random().random()),
            "time": workflow.now,
            "text_with_time": lambda: f"paid at {workflow.now()}",
            "expiry": lambda: workflow.now() + timedelta(days=30),
            "unix_time": lambda: workflow.now().timestamp(),
            "receipt": lambda: receipt,
            "counter": lambda: self._count,
            "previous_result": lambda: self._previous_result,
            "uuid": lambda: f"uuid-{workflow.uuid4()}",
            "hex": lambda: f"uuid-{workflow.uuid4().hex}",
            SHORT_UUID: lambda: f"uuid-{workflow.uuid4().hex[:12]}",
            "batch_uuid": lambda: f"batch-{self._batch_id}",
            "second": lambda: workflow.now().strftime("%H%M%S"),
            "side_effect": lambda: workflow.side_effect(random.SystemRandom().random),
        }
        return references[self._batch.reference]()


async def _for_each(batch: Batch, process: Callable[[str], Awaitable[None]]) -> None:
    permits, waiting = asyncio.Semaphore(batch.at_a_time), list(batch.items)

    async def with_permit(item: str) -> None:
        async with permits:
            await process(item)

    async def work_off() -> None:
        while waiting:
            await process(waiting.pop(0))

    match batch.shape:
        case "loop":
            await work_off()
        case "gather":
            await asyncio.gather(*map(process, batch.items))
        case "semaphore":
            await asyncio.gather(*map(with_permit, batch.items))
        case "pool":
            await asyncio.gather(*(work_off() for _ in range(batch.at_a_time)))
        case _:
            for task in asyncio.as_completed(
                [asyncio.create_task(with_permit(item)) for item in batch.items]
            ):
                await task


async def _execute(tag: str, batch: Batch) -> list[Exception]:
    """Execute a batch and return the errors of its items. Without any, it publishes the references of its payments."""
    execution, work = _Execution(tag, batch), f"{batch.name}:summary"
    try:
        await execution.run()
    finally:
        if batch.summary == "finally":
            await summarize(tag, work, len(execution.errors))
    if batch.summary in ("fixed", "successes", "chain"):
        document = await summarize(tag, work, "" if batch.summary == "fixed" else sorted(execution.paid))
        if batch.summary == "chain":
            await archive(tag, f"{batch.name}:archive", document)
    if not execution.errors and batch.failing:
        await publish(tag, execution.references)
    return execution.errors


def _raise(errors: list[Exception], ending: str) -> None:
    if errors:
        raise {"group": ExceptionGroup("items have failed", errors), "first": errors[0]}.get(
            ending, RuntimeError("items were skipped")
        )


@workflow
async def one_batch(tag: str, batch: Batch, ending: str) -> None:
    _raise(await _execute(tag, batch), ending)


@workflow
async def program(tag: str, batches: list[Batch], ending: str) -> list[str]:
    """Execute the batches, and return the received messages in their order."""
    received: list[str] = []

    @workflow.signal
    def note(text: str) -> None:
        received.append(text)

    errors: list[Exception] = []
    for batch in batches:
        try:
            if batch.is_child:
                await one_batch.child(tag, batch, ending)
            else:
                errors += await _execute(tag, batch)
        except ActivityError as error:
            errors.append(error)
    _raise(errors, ending)
    return received
