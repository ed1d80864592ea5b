"""Types of workflow code in mypy, and options with their two spellings and errors."""

from __future__ import annotations

import re
import subprocess
import sys
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from tests.support.paths import ROOT
from tocsin import ActivityError, activity, workflow
from tocsin.errors import InvalidError
from tocsin.workflows.options import OptionError
from tocsin.workflows.testing import run

# The comment of a line is what mypy reports there: a revealed type, or the code of an error.
CODE = """
import os
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from random import Random
from typing import Any, Literal, Protocol, TypedDict
from tocsin import AsyncClient, Client, activity, workflow
from tocsin.client import start_message
from tocsin.workflows.definitions import Start, Workflow
from tocsin.workflows.messages import Update
from tocsin.workflows.testing import run, start

@activity
def length(text: str) -> int: return len(text)

class Till:
    @activity
    async def pay(self, cents: int) -> bool: return True

async def with_methods() -> None:
    paid: bool = await Till.pay(1) and await Till().pay.with_options(timeout="1m")(cents=1)
    await Till.pay("1")  # arg-type
    text: str = await Till.pay(1)  # assignment

@activity(timeout="5m", max_attempts=3, heartbeat=timedelta(seconds=10), schedule_to_close="1h")
async def upper(text: str) -> str: return text.upper()

@activity(timeoutSec=300, scheduleToStart="5s", retryPolicy={"maxAttempts": 3, "initial": "1s"})
def released(*parts: str, **options: Any) -> dict[str, int]: return {}

@activity(retry_policy={"initial": "1s", "max": "5m", "retry_on": ["timeout"]})
def nothing() -> None: ...

class Bank:
    def charge(self, order: str) -> bytes: return b""

charge = activity(Bank().charge)

@workflow(on_parent_end="cancel", trusted=["shop"])
async def child(n: int) -> list[str]: return []

@workflow(onParentEnd="abandon")
async def main() -> int:
    reveal_type(await length("x"))  # int
    reveal_type(await upper("x"))  # str
    reveal_type(await released("a", "b", c=1))  # dict[str, int]
    reveal_type(await charge("7"))  # bytes
    reveal_type(await length.with_options(timeout="5m", max_attempts=1)("x"))  # int
    reveal_type(await upper.with_options(timeoutSec=5, retryPolicy={"maxAttempts": 1})("x"))  # str
    reveal_type(await child.child(3))  # list[str]
    reveal_type(await child.with_options(on_parent_end="abandon").child(3))  # list[str]
    await nothing()
    await length(5)  # arg-type
    await upper()  # call-arg
    await length.with_options(timeout="5m")(5)  # arg-type
    await child.child("x")  # arg-type
    text: str = await length("x")  # assignment
    length.with_options(timeuot="5s")  # call-arg
    length.with_options(max_attempts="3")  # arg-type
    child.with_options(on_parent_end="stop")  # arg-type
    return len(text)

reveal_type(run(child, 3).value)  # list[str]
reveal_type(run(child, n=3, activities={length: lambda text: 3}, order=None).value)  # list[str]
reveal_type(start(child, 3).finish().history)  # tuple[tocsin.workflows.history.events.Event, ...]
reveal_type(start(child, 3).value)  # list[str]
run(child, 3, activities=length)  # call-arg

client = Client()
handle = client.start_workflow(child, 3, id="order-7", if_running="use", signal=("decide", "yes"))
reveal_type(handle.result())  # list[str]
reveal_type(handle.wait().result())  # list[str]
reveal_type(client.workflow("order-7", child).result())  # list[str]
reveal_type(client.workflow("order-7").result())  # Any
reveal_type(client.start_workflow("shop.child", 3, ifRunning="use").run_id)  # str
client.start_workflow(child, 3, if_running="replace")  # call-overload
reveal_type(client.start_workflow(child.with_args(n=3), id="order-7").result())  # list[str]
client.start_workflow(child.with_args("3"))  # arg-type

class Basket(Protocol):
    def close(self, reason: str) -> None: ...
    def items(self) -> list[str]: ...
    def add(self, item: str, count: int = 1) -> int: ...

handle.signal(Basket.close, "paid")
reveal_type(handle.query(Basket.items))  # list[str]
reveal_type(handle.update(Basket.add, "tea", count=2))  # int
reveal_type(handle.answer(Basket.add))  # int
reveal_type(handle.query("items"))  # Any
reveal_type(start(child, 3).update(Basket.add, "tea"))  # int
handle.signal(Basket.close, 5)  # call-overload
handle.update(Basket.add)  # call-overload
handle.query(Basket.itmes)  # attr-defined
closed = workflow.handle("order-7").signal(Basket.close, 5)  # call-overload
activity(timeuot="5s")  # call-overload
workflow(on_parent_exit="cancel")  # call-overload

class Address(TypedDict):
    city: str

class Colour(StrEnum):
    RED = "red"

def speed() -> Literal["fast", "slow"]: return "fast"

@workflow
async def ship(order: str, to: Address, mode: Literal["air", "sea"] = "sea", timeout: int = 5) -> bool:
    @workflow.update
    def add(item: str, count: int = 1) -> int: return count
    @workflow.update
    async def remove(item: str, *, force: bool) -> None: ...
    @add.validator
    def same(item: str, count: int = 1) -> None: ...
    @add.validator
    def renamed(_item: object, _count: int = 1) -> None: ...
    @remove.validator
    def anything(*args: object, **kwargs: object) -> None: ...
    @remove.validator
    def with_keyword(item: str, force: bool) -> None: ...
    @add.validator  # arg-type
    def other_type(item: int, count: int = 1) -> None: ...
    @add.validator  # arg-type
    def too_few() -> None: ...
    updates: list[Update] = [add, remove]
    reveal_type(add("tea", count=2))  # int
    add(7)  # arg-type
    remove("tea", force=True)  # unused-coroutine

    reveal_type(workflow.side_effect(lambda: os.environ.get("MODE")))  # str | None
    reveal_type(workflow.side_effect(os.getpid))  # int
    reveal_type(workflow.side_effect(lambda: Colour.RED))  # Any
    reveal_type(workflow.side_effect(lambda: datetime.now(UTC)))  # Any
    reveal_type(workflow.side_effect(lambda: (1, 2)))  # Any
    chosen: Literal["fast", "slow"] = workflow.side_effect(speed)
    number: int = workflow.side_effect(lambda: "7")  # assignment
    await workflow.until(order == "7")  # arg-type
    workflow.until(lambda: order)  # unused-coroutine
    return True

reveal_type(run(ship, "7", {"city": "Oslo"}, "air").value)  # bool
run(ship, order="7", to={"city": "Oslo"}, activities={})
run(ship, "7", to={"city": "Oslo"}, order=Random(1))
run(ship, "7", {"city": "Oslo"}, now=datetime.now(UTC))
start(ship, "7", {"city": "Oslo"}, context={"tenant": "7"})
run(child, "3")  # call-overload
run(child)  # call-overload
run(child, 3, activitys={})  # call-arg
run(ship, order=7, to={"city": "Oslo"})  # call-overload
start(child, "3")  # call-overload

three, unknown = child.with_args(3), dict[str, Any]()
client.start_workflow(ship, "7", to={"city": "Oslo"}, timeout=9, id="order-7")
client.start_workflow(workflow=child, n=3)
client.start_workflow(three, delay="10m", timeout=timedelta(hours=2), concurrency={"max": 2}, context={"a": "b"})
client.start_workflow(three, retry_policy={"maxAttempts": 3}, concurrency=None, ifEnded="refuse", **unknown)
client.start_workflow("shop.child", kwargs={"n": 3}, timeoutSec=5, retryPolicy={"maxAttempts": 3})
client.start_workflow(three, signal=(Basket.add, "tea"), update=Basket.items)
client.start_workflow(three, update=start_message(Basket.add, "tea", count=2))
client.start_workflow(three, signal=start_message(Basket.add, 7))  # arg-type
client.start_workflow(three, signal=Basket.add)  # arg-type
client.start_workflow(three, dealy="10m")  # call-overload
client.start_workflow(three, concurrency=5)  # call-overload
client.start_workflow(three, timeoutSec=5)  # call-overload
client.start_workflow("shop.child", n=3)  # call-overload
client.start_workflow(child, 3, id="a", in_transaction=object())
client.start_workflow(three, id="a", in_transaction=object()).result()  # attr-defined
client.start_workflow(three, id="a", in_transaction=object(), dealy="10m")  # call-overload
client.start_workflow(child, 3, id="a", in_transaction=object(), if_ended="never")  # call-overload
reveal_type(client.execute_workflow(three, wait_timeout=5, timeout="1h"))  # list[str]
reveal_type(client.execute_workflow(child, n=3, id="a"))  # list[str]
reveal_type(client.execute_workflow("shop.child", 3))  # Any
client.execute_workflow(three, if_ended="never")  # call-overload
client.execute_workflow(child, 3, if_ended="never")  # call-overload
client.start_workflows([three, {"workflow": child, "args": [3]}], if_ended="refuse", labels={"a": "b"})
client.start_workflows([three], if_running="reuse")  # arg-type

async def begin(client: AsyncClient, any_kind: Workflow[..., int] | Start[int] | str) -> None:
    await client.start_workflow(any_kind, id="a")
    reveal_type(await (await client.start_workflow(three)).result())  # list[str]
    await client.execute_workflow(three, dealy="10m")  # call-overload
"""


def test_attempt_of_more_than_a_day_needs_heartbeats() -> None:
    @activity(timeout=timedelta(days=21), heartbeat="15m")
    def first_sync() -> None: ...

    assert first_sync.with_options(timeout="1000h").options.timeout_sec == 3_600_000
    with pytest.raises(OptionError, match="without heartbeats can last at most 24h; add a heartbeat"):
        first_sync.with_options(heartbeat=None)


@pytest.mark.slow
def test_mypy_knows_results_arguments_and_options(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(CODE)
    command = [sys.executable, "-m", "mypy", "--config-file", "pyproject.toml", str(tmp_path / "shop.py")]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    diagnostics = {
        int(line): revealed or code
        for line, revealed, code in re.findall(
            r'shop\.py:(\d+): (?:note: Revealed type is "(.+)"|error: .*\[(.+)\])', output
        )
    }
    expected = {
        number: line.split("  # ")[1] for number, line in enumerate(CODE.splitlines(), 1) if "  # " in line
    }
    assert diagnostics == expected, output


@activity
def charge(order: str) -> str:
    return order


@workflow
async def pay(order: str) -> str:
    return await charge(order)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"timeuot": "5s"}, "activity {}: unknown option 'timeuot'; write timeout"),
        ({"retries": 3}, "activity {}: unknown option 'retries'; write max_attempts"),
        ({"timeout": 5}, "activity {}, option timeout: a number is not allowed here; write timeout with a unit, such as `5s`"),
        ({"max_attempts": 0}, "activity {}, option max_attempts: `0` is too small; write 1 or more"),
        ({"max_attempts": 1, "retry_policy": {"max_attempts": 2}}, "activity {}: option 'max_attempts' is given twice"),
        ({"retry_policy": {"retry_no": []}}, "activity {}, option retry_policy.retry_no: unknown field retry_no; write retry_on"),
        ({"retryPolicy": {"retryOn": ["bad_task"]}}, "activity {}, option retryPolicy.retryOn.0: `bad_task` is not a known cause"),
    ],
)  # fmt: skip
def test_wrong_options_are_refused_with_the_function_and_a_fix(options: Any, message: str) -> None:
    expected = re.escape(message.format(charge.name))
    with pytest.raises(InvalidError, match=expected):  # commands print it without a traceback
        activity(**options)(charge.function)
    with pytest.raises(ValueError, match=expected):
        charge.with_options(**options)


@pytest.mark.slow
def test_options_have_two_spellings() -> None:
    retries = {"maxAttempts": 3, "initialSec": 1, "maxSec": 300}
    expected = {"timeoutSec": 300, "scheduleToCloseSec": 3600, "heartbeatSec": None, "retryPolicy": retries}
    python = charge.with_options(
        timeout="5m",
        schedule_to_close=timedelta(hours=1),
        heartbeat=None,
        max_attempts=3,
        retry_policy={"initial": timedelta(seconds=1), "max": "5m"},
    )
    job_file = charge.with_options(
        timeoutSec=300, scheduleToClose="1h", heartbeatSec=None, retryPolicy={"maxAttempts": 3, "initial": "1s", "max": "5m"}
    )  # fmt: skip
    for options in (python.options, job_file.options):
        assert options.model_dump(mode="json", exclude_unset=True) == expected
    once = python.with_options(max_attempts=1).options.retry_policy
    assert (once.max_attempts, once.max_sec) == (1, 300)
    assert pay.with_options(on_parent_end="cancel").options == pay.with_options(onParentEnd="cancel").options


def test_retry_policy_of_a_call_changes_only_its_keys() -> None:
    @activity(max_attempts=1, retry_policy={"max": "1m", "no_retry_on": ["timeout", "lease_expired"]})
    def transfer() -> None: ...

    options = transfer.with_options(retry_policy={"initial": "5m", "retry_on": ["timeout"]}).options
    stored = type(options).model_validate(options.model_dump(mode="json", exclude_unset=True)).retry_policy
    assert (stored.max_attempts, stored.max_sec, stored.no_retry_on) == (1, 300, ("lease_expired",))
    with pytest.raises(InvalidError, match="7 is not an exception class"):
        transfer.with_options(non_retryable=[7])


@pytest.mark.parametrize(
    ("non_retryable", "expected"),
    [
        ([LookupError], ["permanent", 5]),
        (["KeyError"], ["permanent", 5]),
        ([], ["schedule_to_close", 11]),
    ],
)
def test_unlimited_retries_end_by_exception_type_or_time(
    non_retryable: list[Any], expected: list[Any]
) -> None:
    attempts = []

    @activity(max_attempts=None, non_retryable=non_retryable, schedule_to_close="1h")
    def fetch() -> None:
        attempts.append(activity.info().attempt)
        raise OSError if len(attempts) < 5 else KeyError

    @workflow
    async def patient() -> str | None:
        try:
            return await fetch()
        except ActivityError as error:
            return error.reason

    assert [run(patient).result, attempts[-1]] == expected
