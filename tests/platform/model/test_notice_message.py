"""Titles and texts of messages about notices."""

from __future__ import annotations

from datetime import UTC, datetime
from uuid import UUID

import pytest

from tocsin.model.notice_message import Notice, message

AT = datetime(2027, 3, 1, tzinfo=UTC)


def failure(cause: str, error: str, **fields) -> dict:
    fields = {"action": "open", **fields}
    return message(
        Notice(
            key="k", cause=cause, count=1, opened_at=AT, jobs=1, names=["reports.nightly"], job_id=UUID(int=1),
            scheduled_at=AT, kind="failure", error=error, **fields,
        )
    )  # fmt: skip


@pytest.mark.parametrize(
    ("cause", "error", "shown"),
    [
        ("raised reports.nightly", "KeyError: 'total'", "raised KeyError"),
        (
            "permanent shop.pay",
            "ActivityError: shop.charge failed: Declined: no",
            "raised Declined in shop.pay",
        ),
        ("raised reports.nightly", "the text names no class", "raised reports.nightly"),
        ("connection example.com", "OSError: refused", "connection example.com"),
    ],
)
def test_title_names_the_exception(cause: str, error: str, shown: str) -> None:
    body = failure(cause, error)
    assert (body["title"], body["cause"]) == (f"Failed: reports.nightly ({shown})", cause)


def test_recovery_marks_the_error_as_past() -> None:
    body = failure(
        "raised reports.nightly", "KeyError: 'total'", action="close", close_reasons={"recovered": 1}
    )
    assert body["text"].splitlines() == [
        "Recovered: reports.nightly (raised KeyError)",
        "reports.nightly, scheduled for 2027-03-01 00:00:00 UTC. The last error was: KeyError: 'total'",
    ]
