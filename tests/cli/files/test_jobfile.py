"""Job files: findings with their locations, defaults, variables, and the round trip through `-o yaml`."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.cli.api_stub import ApiStub
from tests.cli.conftest import Cli
from tests.cli.samples import job
from tocsin_cli.files.jobfile import load
from tocsin_cli.views.emit import yaml_documents
from tocsin_cli.views.jobs import job_file

GOOD = "name: a\nschedule: {every: 5m}\ntask: {http: {url: 'https://x.example/'}}\n"


def write(directory: Path, text: str, name: str = "jobs.tocsin.yaml") -> str:
    path = directory / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return str(path)


@pytest.mark.parametrize(
    ("text", "finding"),
    [
        (GOOD.replace("name: a", "nmae: a"), "1:1 #/name: name is missing. Add name"),
        (
            GOOD + "retryPolcy: {}\n",
            "4:1 #/retryPolcy: unknown field retryPolcy. Write retryPolicy instead",
        ),
        (
            GOOD.replace("every: 5m", 'cron: "61 * * * *"'),
            "2:12 #/schedule/cron: `61` is outside 0-59. Write a value from 0 to 59",
        ),
        (GOOD + "timeout: 20 minutes\n", "4:1 #/timeout: "),
        (
            GOOD + "labels: {tier: 1}\n",
            "4:10 #/labels/tier: a number is not allowed here. Write a text; in YAML, put it in quotes",
        ),
        (GOOD + "tier: fast\n", "4:1 #/tier: "),
        (GOOD + "timeout: 1m\ntimeoutSec: 60\n", "5:1 #/timeoutSec: timeout and timeoutSec are both set"),
        (GOOD.replace("https://x.example/", "/x"), "3:15 #/task/http/url: the URL is not an absolute http"),
        ("- a\n- b\n", "2:3 #: a job must be a mapping"),
        (
            GOOD.replace("{every: 5m}", "\n  cron: */5 * * * *"),
            '3:10 #: an unquoted * starts an alias. Put it in quotes: cron: "*/5 * * * *"',
        ),
        (
            GOOD.replace("{every: 5m}", "* 3,4 * * *"),
            '2:12 #: an unquoted * starts an alias. Put it in quotes: schedule: "* 3,4 * * *"',
        ),
        (
            GOOD.replace("{every: 5m}", "{cron: */5 3,4 * * *, timeZone: UTC}"),
            '2:19 #: an unquoted * starts an alias. Put it in quotes: cron: "*/5 3,4 * * *"',
        ),
        (
            GOOD + "retries: 3\n",
            "4:1 #/retries: unknown field retries. Move it to `retryPolicy`, as `maxAttempts: 4`",
        ),
        (
            GOOD + "retries: 100\n",
            "4:1 #/retries: unknown field retries. Move it to `retryPolicy`, as `maxAttempts: 100`",
        ),
        (
            "name: a\nmetod: GET\n",
            "2:1 #/metod: unknown field metod. Move it to `task.http`, as `method`",
        ),
        (
            GOOD + "metod: GET\n",
            "4:1 #/metod: unknown field metod. Move it to `task.http`, as `method`",
        ),
        (
            GOOD.replace("'}}", "', metod: GET}}"),
            "3:42 #/task/http/metod: unknown field metod. Write method instead",
        ),
        (
            GOOD.replace("'}}", "', timeout: 5s}}"),
            "3:42 #/task/http/timeout: unknown field timeout. Move it to the job itself, as",
        ),
        (
            GOOD + "description: ${env:NOPE_1}\n",
            "4:1 #/description: environment variable NOPE_1 is not set. Set NOPE_1",
        ),
        (GOOD + 'description: "a\\0"\n', "4:14 #: a text contains the character U+0000. Remove it"),
        (GOOD.replace("'}}", "', json: 1e999}}"), "3:48 #: the number is too large"),
        (GOOD + "---\n" + GOOD, "5:1 #/name: the job a is also in FILE:1. Rename or remove one of them"),
        (
            GOOD + "after: b\n---\n" + GOOD.replace("name: a", "name: b") + "after: a\n",
            "4:1 #/after: after forms a circle: a → b → a. Remove b from after, or change",
        ),
    ],
)
def test_findings(text: str, finding: str, tmp_path: Path, cli: Cli) -> None:
    path = write(tmp_path, text)
    result = cli("lint", "-f", path)
    assert result.code == 1
    assert any(
        line.replace(path, "FILE").startswith(f"FILE:{finding}") for line in result.out.splitlines()
    ), result.out


def test_findings_are_reported_together_and_machine_readable(tmp_path: Path, cli: Cli) -> None:
    path = write(tmp_path, "name: a\ntask: {http: {url: /x}}\ntier: fast\n")
    findings = json.loads(cli("lint", "-f", path, "-o", "json").out)
    assert [(item["line"], item["pointer"]) for item in findings] == [(2, "#/task/http/url"), (3, "#/tier")]
    assert all(item["fix"] and item["file"] == path for item in findings)


def test_items_of_a_json_list_are_read_like_documents(tmp_path: Path) -> None:
    task = {"http": {"url": "https://x.example/", "json": [0.5]}}
    items = [
        {"defaults": {"owner": "ann"}},
        {"name": "a", "task": task},
        {"tier": "x", "name": "b", "task": task},
    ]
    text = json.dumps(items, indent="\t").replace("0.5", "0.12345678901234567890123")
    loaded = load([write(tmp_path, text)])
    assert [(entry.name, entry.job.owner) for entry in loaded.jobs] == [("a", "ann")]
    assert [warning.pointer for warning in loaded.jobs[0].number_warnings] == ["#/task/http/json/0"]
    line = text.splitlines().index('\t\t"tier": "x",') + 1
    assert [(finding.place.line, finding.pointer) for finding in loaded.findings] == [(line, "#/tier")]


MANY = """\
name: a
tier: gold
timeout: 5m
timeoutSec: 300
tier: silver
schedule: {cron: "99 25 * * *", timeZone: Berlin/Europe, jitter: 5 min}
task: {http: {url: "${env:NO_SUCH_VARIABLE}"}}
---
name: [
---
name: c
owner: ""
task: {http: {url: ftp://x}}
---
name: d
task: {http: {url: https://x.example/}}
"""


def test_no_fault_hides_another(tmp_path: Path, cli: Cli) -> None:
    """Duplicate keys, two spellings of one field and unreadable documents do not hide other errors."""
    result = cli("lint", write(tmp_path, MANY), "-o", "json")
    findings = [(item["line"], item["pointer"], item["detail"]) for item in json.loads(result.out)]
    assert [(line, pointer) for line, pointer, _ in findings] == [
        (2, "#/tier"), (4, "#/timeoutSec"), (5, "#"), (6, "#/schedule/cron"), (6, "#/schedule/cron"),
        (6, "#/schedule/timeZone"), (6, "#/schedule/jitter"), (7, "#/task/http/url"), (10, "#"), (12, "#/owner"),
        (13, "#/task/http/url"),
    ]  # fmt: skip
    assert "duplicate key tier (first on line 2)" in findings[2][2]
    assert "11 errors, 1 valid job" in result.err
    applied = cli("apply", write(tmp_path, MANY))
    assert (applied.code, applied.err.count("jobs.tocsin.yaml:")) == (7, 11)


def test_job_that_is_there_twice_is_not_two_fine_ones(tmp_path: Path, cli: Cli) -> None:
    assert cli("lint", write(tmp_path, GOOD + "---\n" + GOOD)).err == "1 error, 1 valid job\n"


def test_explain_shows_parts_of_a_second(cli: Cli) -> None:
    output = cli("schedule", "explain", "every 1500ms", "--from", "2027-01-01T00:00:00Z", "--next", "3").out
    assert "2027-01-01 00:00:01.500 UTC" in output
    assert "2027-01-01 00:00:03 UTC" in output


def test_explain_reports_all_errors(cli: Cli) -> None:
    stderr = cli("schedule", "explain", "99 25 * * *", "--tz", "GMT+2").err
    assert "error: minute: `99`" in stderr
    assert "  timeZone: `GMT+2` is not an IANA time zone; write `Etc/GMT-2`" in stderr
    assert "  hour: `25`" in stderr
    offered = cli("schedule", "explain", "rate(5 minutes)", "--tz", "Asia/Tokyo").err
    assert offered.endswith("fix: write `{every: 5m, timeZone: Asia/Tokyo}`\n")


def test_file_that_cannot_be_read_hides_no_other(tmp_path: Path, cli: Cli) -> None:
    write(tmp_path, GOOD, "b.tocsin.yaml")
    (tmp_path / "a.tocsin.yaml").symlink_to("gone.yaml")
    (tmp_path / "c.tocsin.yaml").write_bytes(b"name: \xff")
    result = cli("lint", str(tmp_path))
    assert (result.code, result.err.strip()) == (1, "2 errors, 1 valid job")
    assert (
        "a.tocsin.yaml:1:1 #: the file cannot be read: it is a link to gone.yaml, which does not exist"
        in result.out
    )
    assert (
        "c.tocsin.yaml:1:1 #: the file cannot be read: line 1 is not UTF-8, but probably ISO-8859-1"
        in result.out
    )
    for command in ("apply", "diff"):
        assert cli(command, str(tmp_path)).code == 7
    assert cli("lint", str(tmp_path / "a.tocsin.yaml")).code == 2


def test_directory_gives_its_job_files_in_order(tmp_path: Path) -> None:
    write(tmp_path, GOOD.replace("name: a", "name: b"), "b.tocsin.yaml")
    write(tmp_path, GOOD, "a/x.tocsin.yml")
    write(tmp_path, "not: a job", "other.yaml")
    assert [entry.name for entry in load([str(tmp_path)]).jobs] == ["a", "b"]


def test_defaults_are_merged_under_the_jobs_of_their_file(tmp_path: Path) -> None:
    defaults = "defaults:\n  owner: billing\n  schedule: {timeZone: Europe/Berlin}\n  tier: batch\n---\n"
    path = write(tmp_path, defaults + GOOD.replace("every: 5m", "cron: 0 2 * * *") + "tier: critical\n")
    (entry,) = load([path]).jobs
    assert (entry.job.owner, entry.job.tier) == ("billing", "critical")
    assert entry.job.schedule is not None
    assert entry.job.schedule.time_zone == "Europe/Berlin"


DEFAULTS = """defaults:
  schedule: {timeZone: Europe/Berlin}
  concurrency: {max: 3}
  catchUp: {window: 1h}
---
name: text
schedule: 0 3 * * *
concurrency: skip
catchUp: all
task: a.b
---
name: by-hand
task: a.b
---
name: once
schedule: at 2027-03-28T05:00
task: a.b
"""


def test_defaults_hold_under_short_forms_and_give_no_schedule_by_themselves(tmp_path: Path) -> None:
    loaded = load([write(tmp_path, DEFAULTS)])
    assert loaded.findings == []
    text, by_hand, once = (entry.job.document() for entry in loaded.jobs)
    assert (text["schedule"]["cron"], text["schedule"]["timeZone"]) == ("0 3 * * *", "Europe/Berlin")
    assert (text["concurrency"]["overlap"], text["concurrency"]["max"]) == ("skip", 3)
    assert text["catchUp"] == {"mode": "all", "windowSec": 3600}
    assert by_hand["schedule"] is None
    assert once["schedule"]["at"] == "2027-03-28T03:00:00Z"


def test_channel_takes_no_notify_from_the_defaults(tmp_path: Path) -> None:
    channel = "name: alerts\ntask: {notice: {webhook: 'https://x.example/'}}\n"
    loaded = load([write(tmp_path, f"defaults: {{notify: [alerts, on-call]}}\n---\n{channel}---\n{GOOD}")])
    assert loaded.findings == []
    assert [entry.job.notify and entry.job.notify.to for entry in loaded.jobs] == [
        None,
        ("alerts", "on-call"),
    ]


def test_variables_are_text_and_only_in_values(tmp_path: Path) -> None:
    text = GOOD.replace("https://x.example/", "${env:BASE}/$${env:BASE}") + "description: '${env:N}'\n"
    (entry,) = load([write(tmp_path, text)], {"BASE": "https://y.example", "N": "5"}).jobs
    assert entry.job.task.http.url == "https://y.example/${env:BASE}"
    assert entry.job.description == "5"


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"paused": True, "labels": {"a": "010", "b": "yes", "c": "2:30", "d": ""}},
        {"schedule": {"every": "1h30m", "anchor": "2026-01-01T00:00:00Z", "jitter": "250ms"}},
        {"schedule": {"cron": "*/5 * * * *", "start": "2026-01-01T00:00:00Z", "gap": "skip"}},
        {"schedule": None, "description": "${env:HOME} $${env:X} $$ ${other} \n * @x"},
        {
            "task": {
                "http": {"url": "https://x.example/", "json": {"timeoutSec": 5, "n": None, "${env:A}": 1}}
            }
        },
        {"timeoutSec": 0.25, "retryPolicy": {"maxSec": 86400, "initialSec": 0}, "catchUp": "none"},
    ],
)
def test_job_read_as_yaml_is_its_file(changes: dict[str, object], tmp_path: Path) -> None:
    answer = job(**changes)
    text = yaml_documents([job_file(answer)])
    loaded = load([write(tmp_path, text)], {"HOME": "wrong"})
    assert [str(item) for item in loaded.findings] == []
    document = loaded.jobs[0].job.document()
    assert document == {key: answer[key] for key in document}


def test_short_forms_are_used(golden: Callable[[str, str], None]) -> None:
    answer = job(timeoutSec=1200, schedule={"every": "90m", "jitter": "30s"}, catchUp={"windowSec": 3600})
    golden("job-file", yaml_documents([job_file(answer)]))


TRAP = "name: b\nschedule:\n  cron: 0 4 8-14 * MON\n  timeZone: Europe/Berlin\ntask: {http: {url: https://x.example/}}\n"


def test_misleading_schedule_gets_a_warning(tmp_path: Path, cli: Cli) -> None:
    path = write(tmp_path, TRAP)
    result = cli("lint", path)
    assert result.code == 0
    assert result.out.startswith(f"{path}:3:3 #/schedule/cron: warning: day of month OR day of week")
    assert "Write `0 4 * * MON#2` for the second Monday" in result.out
    assert result.err.rstrip().endswith("1 valid job, 1 warning")
    assert cli("lint", path, "--strict").code == 1
    assert cli("lint", path, "--strict", "--allow", "drift").code == 1
    allowed = cli("lint", path, "--strict", "--allow", "drift", "--allow", "either_day")
    assert (allowed.code, allowed.out) == (0, "")
    unknown = cli("lint", path, "--allow", "either-day")
    assert (unknown.code, "one of either_day" in unknown.err) == (2, True)
    (item,) = json.loads(cli("lint", path, "-o", "json").out)
    assert (item["severity"], item["line"], item["pointer"]) == ("warning", 3, "#/schedule/cron")
    assert item["code"] == "either_day", "what --allow takes"
    assert result.out.splitlines()[0].endswith("  [either_day]")
    write(tmp_path, TRAP.replace("8-14 * MON", "* * MON#2"))
    assert cli("lint", path, "--strict").code == 0


def test_fix_for_a_misplaced_field_suggests_moving_it(tmp_path: Path, cli: Cli) -> None:
    text = 'name: a\ncron: "0 5 * * *"\ntimezone: UTC\nhttp: {url: "https://x.example/"}\ntags: [b]\n'
    out = cli("lint", write(tmp_path, text)).out
    for fix in ("`schedule`, as `cron`", "`schedule`, as `timeZone`", "`task`", "`labels`, as `key: value`"):
        assert f"Move it to {fix}\n" in out


def test_hidden_folders_hold_no_jobs(tmp_path: Path, cli: Cli) -> None:
    write(tmp_path, GOOD)
    write(tmp_path, "no job", ".venv/lib/b.tocsin.yaml")
    result = cli("lint", str(tmp_path))
    assert (result.code, result.err.rstrip().splitlines()[-1]) == (0, "1 valid job")


def test_files_and_folders_are_arguments_too(tmp_path: Path, cli: Cli) -> None:
    first, second = write(tmp_path, GOOD), write(tmp_path, TRAP, "more/b.tocsin.yaml")
    for command in (["lint", first, str(tmp_path / "more")], ["lint", "-f", first, second]):
        result = cli(*command)
        assert result.code == 0, result.err
        assert "2 valid jobs" in result.err
    for command in ("lint", "apply", "diff"):
        result = cli(command)
        assert result.code == 2
        assert "PATH`" in result.err


TEXT = GOOD + "description: café – daily\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"])
def test_files_in_unicode_are_read(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "jobs.yaml").write_bytes(TEXT.replace("\n", "\r\n").encode(encoding))
    loaded = load([str(tmp_path / "jobs.yaml")])
    assert loaded.findings == []
    assert loaded.jobs[0].job.description == "café – daily"


@pytest.mark.parametrize(("encoding", "name"), [("cp1252", "WINDOWS-1252"), ("latin-1", "ISO-8859-1")])
def test_wrong_encoding_is_reported_with_its_line(tmp_path: Path, cli: Cli, encoding: str, name: str) -> None:
    path = tmp_path / "jobs.yaml"
    path.write_bytes(TEXT.replace("–", "–" if encoding == "cp1252" else "-").encode(encoding))
    error = cli("lint", str(path)).err
    assert f"line 4 is not UTF-8, but probably {name}" in error
    assert f"iconv -f {name} -t UTF-8 {path}" in error


@pytest.mark.parametrize("line", ["timeout:\N{NO-BREAK SPACE}5m", "timeout\N{NO-BREAK SPACE}: 5m"])
def test_no_break_space_is_named(tmp_path: Path, line: str) -> None:
    (finding,) = load([write(tmp_path, f"{GOOD}{line}\nowner: x\n")]).findings
    assert (finding.place.line, "no-break space" in finding.problem + finding.fix) == (4, True)


def test_channel_takes_no_defaults_that_lose_messages(tmp_path: Path) -> None:
    defaults = "defaults: {concurrency: skip, retryPolicy: {maxAttempts: 1}, timeout: 1s, task: {http: {method: GET}}}"
    channel = "name: a\ntask: {notice: {webhook: 'https://x.example/'}}"
    alone, inherited = (
        load([write(tmp_path, text)]).jobs[0].job for text in (channel, f"{defaults}\n---\n{channel}")
    )
    assert inherited == alone


@pytest.mark.parametrize(
    ("default", "own"), [("skip", "{key: db}"), ("skip", "{perMinute: 5}"), ("allow", "{max: 2}")]
)
def test_limit_of_a_job_turns_the_default_policy_into_a_queue(tmp_path: Path, default: str, own: str) -> None:
    text = f"defaults: {{concurrency: {default}}}\n---\n{GOOD}concurrency: {own}"
    assert load([write(tmp_path, text)]).jobs[0].job.concurrency.overlap == "queue"


def test_lint_names_what_it_ignores(tmp_path: Path, cli: Cli) -> None:
    write(tmp_path, GOOD + "concurrency: {queueLimit: 5}\n---\ndefaults: {owner: x}", "jobs/a.tocsin.yaml")
    write(tmp_path, GOOD, "jobs/b.yaml")
    write(tmp_path, "services: {}", "jobs/compose.yaml")
    write(tmp_path, GOOD, "shared/c.tocsin.yaml")
    (tmp_path / "jobs/link").symlink_to(tmp_path / "shared")
    result = cli("lint", str(tmp_path / "jobs"))
    assert re.findall(r"([^/ ]+) is ignored", result.err) == ["b.yaml", "link", "`defaults`"]
    assert "queueLimit has no effect" in result.out
    result = cli("lint", *(str(tmp_path / path) for path in ("jobs", "jobs/b.yaml", "jobs/link")))
    assert re.findall(r"([^/ ]+) is ignored", result.err) == ["`defaults`"]


def test_edit_from_a_file_keeps_the_pause_and_the_set(tmp_path: Path, api: ApiStub, cli: Cli) -> None:
    existing = job(name="a", paused=True, labels={"tocsin.set": "billing"})
    for method, path in (("GET", "name:a"), ("GET", existing["jobId"]), ("PATCH", existing["jobId"])):
        api.answer(method, f"/jobs/{path}", 200, existing)
    for text in (GOOD, GOOD + "paused: false"):
        assert cli("job", "edit", "a", "-f", write(tmp_path, text), api=api).code == 0
    assert [request.body.keys() & {"paused", "labels"} for request in api.sent("PATCH")] == [
        set(),
        {"paused"},
    ]


@pytest.mark.parametrize(
    ("task", "warning"),
    [
        ("workflow: {name: a.b, args: [1.10]}", "#/task/workflow/args/0: warning: the number 1.10 becomes 1.1."),
        ("workflow: {name: a.b, kwargs: {commit: 7795e08}}", "7795e08 becomes 779500000000.0"),
        ("celery: {name: a.b, args: [1.123456789012345678]}", "becomes 1.1234567890123457"),
        (f"http: {{url: 'https://x.example/', json: [{'1' * 301}]}}", "e+300"),
        ("celery: {name: a.b, args: [1.10]}", None),
        ("workflow: {name: a.b, args: ['1.10', 1.5, 2.0, 7, 1.0e-07, 1e-07, 0.00001]}", None),
    ],
)  # fmt: skip
@pytest.mark.parametrize("form", ["name: a\ntask: {%s}", "defaults: {task: {%s}}\n---\nname: a"])
def test_changed_number_gets_a_warning(
    task: str, warning: str | None, form: str, tmp_path: Path, cli: Cli
) -> None:
    path = write(tmp_path, form % task)
    result = cli("lint", path, "--strict")
    assert (result.code, result.out.count(warning or "warning")) == ((1, 1) if warning else (0, 0))
    assert cli("lint", path, "--strict", "--allow", "number_changed").code == 0


def test_number_of_a_replaced_default_gets_no_warning(tmp_path: Path, cli: Cli) -> None:
    text = (
        "defaults: {task: {workflow: {name: a.b, args: [1.10]}}}\n---\nname: a\ntask: {workflow: {args: []}}"
    )
    assert cli("lint", write(tmp_path, text), "--strict").code == 0


def test_defaults_that_need_a_schedule_leave_out_a_manual_job(tmp_path: Path, cli: Cli) -> None:
    defaults = "defaults: {serviceLevel: {succeedWithin: 1h}, catchUp: all, task: {celery: {name: a.b}}}"
    path = write(tmp_path, f"{defaults}\n---\nname: a\n---\nname: b\nschedule: every 6h")
    assert cli("lint", path, "--strict").code == 0
    assert [entry.job.service_level is None for entry in load([path]).jobs] == [True, False]


@pytest.mark.parametrize("text", ["{{ nominalDate - 1 }}", "{{ nominalDate | date }}"])
def test_expression_with_a_variable_gets_a_warning(text: str, tmp_path: Path, cli: Cli) -> None:
    path = write(tmp_path, f"name: a\ntask: {{docker: {{image: 'a:1', args: ['{text}', '{{{{ .ID }}}}']}}}}")
    assert cli("lint", path).out.count("is not replaced here") == 1


def test_job_create_warns_about_a_changed_number(tmp_path: Path, api: ApiStub, cli: Cli) -> None:
    api.answer("POST", "/jobs", 201, job())
    api.answer("GET", "/jobs/name:a", 200, job())
    path = write(tmp_path, "name: a\ntask: {workflow: {name: a.b, args: [1.10]}}")
    result = cli("job", "create", "-f", path, api=api)
    assert (result.code, result.err.count("1.10 becomes 1.1")) == (0, 1)
