"""Arguments from the forms of the console."""

from __future__ import annotations

import pytest

from tocsin_api.console.api_client import RefusedError
from tocsin_api.console.workflow_values import parse_arguments


@pytest.mark.parametrize(
    ("text", "detail"), [('{"a": 1, "a": 2}', "'a' is repeated"), ("7, 1.123456789012345678", "becomes")]
)
def test_argument_that_would_lose_a_part_is_refused(text: str, detail: str) -> None:
    with pytest.raises(RefusedError) as refusal:
        parse_arguments(text)
    assert detail in refusal.value.problem["detail"]
