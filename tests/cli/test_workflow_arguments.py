"""Command-line arguments are converted to the parameter types of the workflow function."""

from __future__ import annotations

from datetime import date
from decimal import Decimal
from typing import Any

import pytest

from tocsin.workflows.values import data, decoding
from tocsin_cli.workflow_arguments import value_of


@pytest.mark.parametrize(
    "word", ["77950e8", "1.10", "007", "7", "1.5", "-0", "true", "null", "NaN", "-Infinity", "1E400", "order-7", "[NaN]"]
)  # fmt: skip
def test_text_stays_as_it_is_typed(word: str) -> None:
    def say(what: str) -> None: ...

    assert data.unpack(say, {"args": [value_of(word)]}) == ([word], {})


@pytest.mark.parametrize(
    ("annotation", "word", "value"),
    [
        (int, "7", 7), (int, "007", 7), (float, "1.10", 1.1), (float, "1e3", 1000.0), (bool, "true", True),
        (str | None, "null", None), (Any, "1.10", 1.1), (Any, "true", True), (dict[str, int], '{"a": 1}', {"a": 1}),
        (float, "1E400", float("inf")), (date, "2026-03-01", date(2026, 3, 1)),
    ],
)  # fmt: skip
def test_other_types_are_read(annotation: Any, word: str, value: Any) -> None:
    assert decoding.decode(annotation, value_of(word)) == value


@pytest.mark.parametrize("word", ["10.10", "12345678901234567.89", "0.1234567890123456789012", "1.5", "7"])
def test_decimal_keeps_its_digits(word: str) -> None:
    assert str(decoding.decode(Decimal, value_of(word))) == word
    assert str(decoding.decode(dict[str, Decimal], value_of(f'{{"sum": {word}}}'))["sum"]) == word
    assert decoding.decode(list[float], value_of(f"[{word}]")) == [float(word)]
