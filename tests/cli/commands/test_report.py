"""`tocsin report`: the result as an exit code, and human-readable tables."""

from __future__ import annotations

from typing import Any

import pytest

from tests.cli.api_stub import ApiStub
from tests.cli.conftest import Cli, Golden
from tests.cli.samples import job, run


def level(name: str, level: str, checked: int, breached: int, excused: int = 0) -> dict[str, Any]:
    """Return an item of GET /service-levels."""
    counts = {"checked": checked, "breached": breached, "excused": excused}
    return {"jobId": job()["jobId"], "jobName": name, "owner": "billing", "level": level, **counts}


LEVELS = [
    level("invoices", "succeed", 20_001, 1),
    level("payroll", "start", 4, 0, 2),
    level("payroll", "succeed", 4, 1),
    level("new", "succeed", 0, 0, 1),
]


def test_report_shows_shares_and_verdict(api: ApiStub, cli: Cli, golden: Golden) -> None:
    api.answer("GET", "/service-levels", 200, {"items": LEVELS, "nextCursor": None})
    result = cli("report", "--owner", "billing", "--from", "2026-03-01", "--to", "2026-03-31", api=api)
    assert (result.code, result.err) == (0, "")
    golden("report", result.out)
    query = api.sent("GET")[0].query
    assert "owner=billing&from=2026-03-01T00%3A00%3A00Z&to=2026-03-31T00%3A00%3A00Z" in query
    assert cli("report", "--at-least", "75", api=api).code == 0
    low = cli("report", "--at-least", "99.99", api=api)
    assert (low.code, low.err) == (1, "below 99.99 %: payroll\n")
    assert cli("report", "--at-least", "100", api=api).err == "below 100 %: invoices, payroll\n"


def test_misspelt_job_does_not_keep_its_level(api: ApiStub, cli: Cli) -> None:
    api.answer("GET", "/service-levels", 200, {"items": [], "nextCursor": None})
    api.answer(
        "GET", "/jobs/name:nix", 404, {"code": "not_found", "title": "Not found", "detail": "nix not found"}
    )
    assert cli("report", "--job", "nix", "--at-least", "99", api=api).code == 3
    api.answer("GET", "/jobs", 200, {"items": [], "nextCursor": None})
    assert cli("report", "--owner", "nix", "--at-least", "99", api=api).code == 3


def test_breaches(api: ApiStub, cli: Cli, golden: Golden) -> None:
    scheduled_at, end = "2026-03-28T01:30:00Z", "2026-03-28T04:30:00Z"
    breach = {
        "jobName": "payroll",
        "owner": "billing",
        "level": "succeed",
        "runId": run()["runId"],
        "count": 2,
    }
    breach |= {"nominalTime": scheduled_at, "cause": "http_status", "recoveredAt": end}
    api.answer(
        "GET", "/breaches", 200, {"items": [breach, {**breach, "recoveredAt": None}], "nextCursor": None}
    )
    result = cli("report", "--breaches", "--to", "2026-03-28", api=api)
    assert (result.code, result.err) == (0, "")
    golden("breaches", result.out)
    assert "to=2026-03-28T23%3A59%3A59.999999Z" in api.sent("GET")[0].query


@pytest.mark.parametrize(
    "arguments",
    [
        ("--from", "March"),
        ("--from", "2026-03-02", "--to", "2026-03-01"),
        ("--to", "2026-02-30"),
        ("--breaches", "--at-least", "9"),
        ("--at-least", "101"),
    ],
)
def test_usage(arguments: tuple[str, ...], api: ApiStub, cli: Cli) -> None:
    assert cli("report", *arguments, api=api).code == 2
    assert api.requests == []
