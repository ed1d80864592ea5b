"""Values as people type them, and warnings about the names in `after` and `notify`."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import parse_qs

import pytest

from tests.cli.api_stub import ApiStub, problem
from tests.cli.conftest import Cli
from tests.cli.samples import JOB_ID, job, run
from tocsin.clock import now
from tocsin.model.problems import parse_job
from tocsin.model.references import missing_references
from tocsin_cli import flags
from tocsin_cli.exits import ExitCode
from tocsin_cli.flags import with_absolute_time
from tocsin_cli.options import TimeMode, seconds_of
from tocsin_cli.views.runs import run_table
from tocsin_cli.views.times import Clock

FILE = """\
name: load
schedule: "0 3 * * *"
task: {http: {url: https://x.example/}}
after: [extract, nightly-close, extrakt]
notify: alerts
---
name: extract
schedule: "0 2 * * *"
task: {http: {url: https://x.example/}}
"""


@pytest.fixture
def path(tmp_path: Path) -> str:
    (tmp_path / "jobs.tocsin.yaml").write_text(FILE)
    return str(tmp_path / "jobs.tocsin.yaml")


def test_lint_warns_of_names_that_the_files_lack(cli: Cli, path: str) -> None:
    result = cli("lint", "--strict", path)
    assert result.code == ExitCode.NO
    assert [line.split("'")[1] for line in result.out.splitlines()] == ["alerts", "nightly-close", "extrakt"]
    assert ":4:1 #/after/jobs: warning: there is no job 'extrakt' in these files" in result.out
    assert (
        cli("lint", "--strict", "--allow", "upstream_missing", "--allow", "channel_missing", path).code == 0
    )


def test_dry_run_warns_of_names_that_the_server_lacks_too(cli: Cli, api: ApiStub, path: str) -> None:
    api.answer("POST", "/jobs/lookup", 200, {"items": [job()]})
    result = cli("apply", "--dry-run", path, api=api)
    assert [line.split("'")[1] for line in result.err.splitlines() if "warning" in line] == [
        "alerts",
        "extrakt",
    ]
    assert api.sent("POST")[0].body == {"names": ["alerts", "extrakt", "nightly-close"]}


def test_create_has_flags_for_calendars_dependencies_and_service_levels(cli: Cli, api: ApiStub) -> None:
    api.answer("POST", "/jobs", 201, {"jobId": JOB_ID})
    api.answer("GET", "/jobs/name:a", 200, job())
    flags = "--except sat-sun,12-24 --holidays de --holidays us --shift next --after b --notify c --succeed-within 1h"
    assert (
        cli(
            "job", "create", "a", "--cron", "@daily", "--url", "https://x.example/", *flags.split(), api=api
        ).code
        == 0
    )
    body = api.sent("POST")[0].body
    assert body["schedule"]["except"] == {
        "weekdays": ["sat", "sun"], "holidays": ["DE", "US"], "dates": ["12-24"], "shift": "next",
    }  # fmt: skip
    assert (body["after"]["jobs"], body["notify"]["to"]) == (["b"], ["c"])
    assert body["serviceLevel"] == {"startWithinSec": None, "succeedWithinSec": 3600}


def test_explain_begins_with_the_midnight_of_a_local_date(cli: Cli) -> None:
    result = cli("schedule", "explain", "@daily", "--tz", "Asia/Tokyo", "--from", "2027-03-01", "-o", "name")
    assert result.out.splitlines()[0] == "2027-02-28T15:00:00Z"


def test_report_accepts_a_percent_sign_and_now(cli: Cli, api: ApiStub) -> None:
    level = {"jobName": "a", "owner": "o", "level": "start", "checked": 100, "breached": 1, "excused": 0}
    api.answer("GET", "/service-levels", 200, {"items": [level], "nextCursor": None})
    result = cli("report", "--at-least", "99.5%", "--from", "yesterday", "--to", "now", api=api)
    assert (result.code, "below 99.5 %: a" in result.err) == (1, True)
    query = parse_qs(api.requests[-1].query)
    assert query["from"] < query["to"]
    assert cli("report", "--at-least", "101%", api=api).code == ExitCode.USAGE


def test_error_of_a_backfill_names_the_flag(cli: Cli, api: ApiStub) -> None:
    errors = [
        {"pointer": "#/from", "code": "no_time", "detail": "a has no scheduled time", "fix": "choose one"}
    ]
    api.answer(
        "POST", "/jobs/name:a/backfills", 422, problem("validation", "1 invalid field.") | {"errors": errors}
    )
    assert "  --at: a has no scheduled time" in cli("backfill", "start", "a", "--at", "07:01", api=api).err


@pytest.mark.parametrize("named", [False, True])
def test_wide_table_of_runs_names_the_job_once(named: bool) -> None:
    clock = Clock(mode=TimeMode.UTC, now=now())
    header, (row,) = run_table(clock, None, named=named)([run()], True)
    assert (header.count("JOB"), len(row)) == (1, len(header))


def test_empty_flags_remove_their_fields() -> None:
    exclusions = {"weekdays": ["sat"], "dates": ["12-24"], "holidays": "DE", "shift": "next"}
    fields = {
        "after": "extract",
        "notify": "alerts",
        "serviceLevel": {"startWithin": "1m", "succeedWithin": "1h"},
    }
    plain = {
        "name": "load",
        "schedule": {"cron": "0 3 * * *"},
        "task": {"http": {"url": "http://example.com/"}},
    }
    full = parse_job(plain | fields | {"schedule": plain["schedule"] | {"except": exclusions}}).document()
    lists = {flag: [""] for flag in ("after", "notify", "excluded", "holidays")}
    change = flags.document(**lists, shift="", start_within="", succeed_within="")
    assert parse_job(flags.merge(full, change)).document() == parse_job(plain).document()
    level = parse_job(flags.merge(full, flags.document(start_within=""))).service_level
    assert level.limits == {"succeed": 3600}


def test_misspelt_name_gets_its_correction() -> None:
    (warning,) = missing_references([], ["extrakt"], lambda _: None, known=["extract", "load"])
    assert warning.fix == "write extract, or create the job extrakt"


def test_durations_of_options_take_days() -> None:
    assert [seconds_of(text) for text in ("7d", "1w", "1d12h")] == [604_800, 604_800, 129_600]


def test_tomorrow_is_a_day_in_the_zone_of_the_job(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tocsin.clock.now", lambda: datetime(2027, 3, 1, 20, tzinfo=UTC))
    document = with_absolute_time({"schedule": {"at": "tomorrow 09:00", "timeZone": "Asia/Tokyo"}})
    assert document["schedule"]["at"] == "2027-03-03T09:00:00"
