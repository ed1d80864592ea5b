"""Each function has its own signature, and each name has one function."""

from __future__ import annotations

import functools
import gc
import importlib
import inspect
import sys
import time
import weakref
from collections.abc import Callable, Iterator
from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from tocsin import activity, workflow
from tocsin.workflows import definitions
from tocsin.workflows.team_code import checks
from tocsin.workflows.testing import run, start
from tocsin.workflows.values import data


def traced(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs)

    return wrapper


@activity
@traced
def pay(source: str, target: str) -> str:
    return f"from {source} to {target}"


@activity
@traced
def refund(target: str, source: str) -> str:
    return f"from {source} to {target}"


def test_activities_under_one_decorator_keep_their_parameters() -> None:
    @workflow
    async def pay_and_refund() -> list[str]:
        return [await pay(source="ada", target="shop"), await refund(source="shop", target="ada")]

    assert run(pay_and_refund).result == ["from ada to shop", "from shop to ada"]


def test_functions_of_messages_under_one_decorator_keep_their_types() -> None:
    @workflow
    async def listens() -> None:
        @workflow.query
        @traced
        def year(day: date) -> int:
            return day.year

        @workflow.update
        @traced
        def double(amount: Decimal, times: int = 2) -> str:
            return str(amount * times)

        await workflow.until(lambda: False)

    flow = start(listens)
    assert (flow.query("year", "2026-03-01"), flow.update("double", "12.50")) == (2026, "25.00")


def reader(annotation: Any) -> Callable[..., Any]:
    def read(value: Any) -> None: ...

    read.__annotations__["value"] = annotation
    return read


def test_closures_keep_their_annotations() -> None:
    values = [data.unpack(reader(cls), {"args": ["7"]})[0][0] for cls in (int, Decimal, str)]
    assert list(map(repr, values)) == ["7", "Decimal('7')", "'7'"]


def test_wrapper_does_not_inherit_a_cached_signature() -> None:
    inner = reader(int)
    data.unpack(inner, {"args": ["7"]})
    outer = traced(inner)
    outer.__signature__ = inspect.signature(reader(str))  # type: ignore[attr-defined]
    assert data.unpack(outer, {"args": ["7"]}) == (["7"], {})


def test_closure_is_freed_with_its_signature() -> None:
    function = reader(date)
    function.__defaults__ = ([function],)  # as a variable of the workflow that contains the function
    data.unpack(function, data.pack(function, [date(2026, 3, 1)], {}))
    reference = weakref.ref(function)
    del function
    gc.collect()
    assert reference() is None


FACTORY = """
from tocsin import activity

def converter(rate):
    @activity
    def convert(cents: int) -> int:
        return cents * rate
    return convert
"""


@pytest.fixture
def module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """File of the importable module `rates`."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(definitions, "activities", {})
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    yield tmp_path / "rates.py"
    sys.modules.pop("rates", None)


@pytest.mark.parametrize(
    "code",
    [
        "twice, hundredfold = converter(2), converter(100)",
        "activity(name='x')(lambda: 1)\nactivity(name='x')(lambda: 2)",
    ],
)
def test_second_function_of_one_name_is_refused_at_import(module: Path, code: str) -> None:
    module.write_text(FACTORY + code)
    with pytest.raises(ValueError, match=r"two functions have the name .*: rename one of them"):
        importlib.import_module("rates")


def test_equal_functions_and_reloads_are_accepted(module: Path) -> None:
    module.write_text(FACTORY + "convert, again = converter(2), converter(2)")
    rates = importlib.import_module("rates")
    module.write_text(FACTORY + "convert = converter(3)")
    importlib.reload(rates)
    assert definitions.activities[rates.convert.name].function(1) == 3


def test_function_that_a_test_has_replaced_is_refused_at_the_call() -> None:
    def converter(rate: int) -> Any:
        @activity
        def convert(cents: int) -> int:
            return cents * rate

        return convert

    converters = [converter(2), converter(100)]

    @workflow
    async def converts(number: int) -> Any:
        return await converters[number](1)

    assert "two functions have the name" in str(run(converts, 0).error)
    assert run(converts, 1).result == 100


@traced
def safe_helper() -> None: ...


@traced
def unsafe_helper() -> float:
    return time.time()


def test_check_reads_all_functions_under_one_decorator() -> None:
    @workflow
    async def helped() -> None:
        safe_helper()
        unsafe_helper()

    assert [finding.call for finding in checks.check(helped)] == ["time.time"]
    del definitions.workflows[helped.name]
