"""Values from the forms of the console."""

from __future__ import annotations

import pytest

from tocsin_api.console.api_client import RefusedError
from tocsin_api.console.job_documents import parse_mapping
from tocsin_api.console.workflow_values import parse_arguments


@pytest.mark.parametrize(
    ("text", "detail"), [('{"a": 1, "a": 2}', "'a' is repeated"), ("7, 1.123456789012345678", "becomes")]
)
def test_argument_that_would_lose_a_part_is_refused(text: str, detail: str) -> None:
    with pytest.raises(RefusedError) as refusal:
        parse_arguments(text)
    assert detail in refusal.value.problem["detail"]


def test_editor_refuses_a_number_that_would_lose_digits() -> None:
    assert parse_mapping("args: [19.90]") == {"args": [19.9]}
    with pytest.raises(RefusedError) as refusal:
        parse_mapping("name: a\nargs: [1.123456789012345678]")
    assert refusal.value.problem["detail"].startswith("line 2: the number 1.123456789012345678 becomes")
