"""Fields that are compared as text take effect with the digits of any script."""

from __future__ import annotations

from tocsin.model.notice import Quiet
from tocsin.model.policy import RetryPolicy
from tocsin.model.tasks.task import HttpTask

TWO = "\N{FULLWIDTH DIGIT TWO}"


def test_quiet_period_is_stored_with_ascii_digits() -> None:
    period = Quiet.model_validate({"from": f"{TWO}{TWO}:00", "to": f"1{TWO}:00"})
    assert (period.start, period.end) == ("22:00", "12:00")


def test_expected_status_is_stored_with_ascii_digits() -> None:
    task = HttpTask.model_validate({"url": "https://example.org", "expectStatus": [f"{TWO}0{TWO}", "3xx"]})
    assert task.expect_status == ("202", "3xx")


def test_exit_code_is_stored_with_ascii_digits() -> None:
    assert RetryPolicy.model_validate({"noRetryOn": [f"exit 4{TWO}"]}).no_retry_on == ("exit 42",)
