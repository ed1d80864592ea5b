"""Crontabs and CronJobs from public repositories: rows, times, repeatability, and other ways to save the files."""

from __future__ import annotations

import re
from collections import Counter
from datetime import UTC, datetime, timedelta
from functools import cache

import pytest
import yaml

from tests.cli.importing.conftest import HOST
from tests.platform.schedules import oracle
from tests.support.paths import ROOT
from tocsin import schedules

DATA = ROOT / "tests" / "data"
SOURCES = {
    "system": ("crontabs/system_*", ("crontab", "--system", *HOST)),
    "user": ("crontabs/user_*", ("crontab", "--user", "shop", *HOST)),
    "cronjob": ("cronjobs/*", ("cronjob", "--namespace", "billing")),
}
START = datetime(2025, 3, 29, tzinfo=UTC)  # Europe's clocks change on the next day
VARIANTS = {
    "crlf": lambda content: content.replace(b"\n", b"\r\n"),
    "bom": lambda content: b"\xef\xbb\xbf" + content,
    "no-final-newline": lambda content: content.removesuffix(b"\n"),
}


def files_of(source):
    return sorted(DATA.glob(SOURCES[source][0]))


def import_all(run_import, source, files=None):
    paths = [argument for file in files or files_of(source) for argument in ("--from", str(file))]
    return run_import(*SOURCES[source][1], *paths)


def saved_as(variant, source, directory):
    for file in files_of(source):
        (directory / file.name).write_bytes(variant(file.read_bytes()))
    return [directory / file.name for file in files_of(source)]


@cache
def check_times(schedule, expression, zone):
    """Compare the first days, and the two days around the first time of a rare schedule, with the oracle."""
    first = schedules.next_after(schedule, START)
    starts = [START] if first < START + timedelta(days=2) else [START, first - timedelta(days=1)]
    for start in starts:
        end, times, time = start + timedelta(days=2), [], start
        while (time := schedules.next_after(schedule, time)) <= end:
            times.append(time)
        assert times == oracle.fires(expression, zone, start, end), expression
    assert times


@pytest.mark.slow
def test_each_crontab_entry_has_one_row_and_its_times(run_import):
    results = Counter()
    for source in ("system", "user"):
        entries = {}
        for file in files_of(source):
            zone = "Europe/Berlin"
            for number, line in enumerate(file.read_text().split("\n"), start=1):
                if line.startswith("CRON_TZ="):
                    zone = line.removeprefix("CRON_TZ=")
                elif re.match(r'\s*[0-9*@"]', line):
                    entries[f"{file}:{number}"] = " ".join(line.split()[: 1 if line[0] == "@" else 5]), zone
        report = import_all(run_import, source)
        jobs = iter(report.jobs)
        rows = [(row, row["job"] and next(jobs)) for row in report.rows]
        entry_rows = [(row, job) for row, job in rows if not (job and job.task.notice)]
        assert [row["entry"] for row, _ in entry_rows] == list(entries)
        assert (report.code, list(jobs)) == (1, [])
        for row, job in entry_rows:
            if job:
                check_times(job.schedule, *entries[row["entry"]])
        results.update("job" if job else row["result"] for row, job in entry_rows)
        results["channel"] += len(rows) - len(entry_rows)
    assert results == {"job": 85, "refused": 6, "channel": 1}


@pytest.mark.slow
def test_each_cronjob_has_one_row_its_times_and_its_pod(run_import):
    report = run_import(*SOURCES["cronjob"][1], "--from", str(DATA / "cronjobs"))
    assert (report.code, len(report.rows)) == (0, 66)
    for file, row, job in zip(files_of("cronjob"), report.rows, report.jobs, strict=True):
        manifest = yaml.safe_load(file.read_text())
        spec = manifest["spec"]
        assert row["entry"] == f"billing/{manifest['metadata']['name']}"
        assert row["paused"] == job.paused == spec.get("suspend", False)
        template = spec["jobTemplate"]["spec"]["template"]
        template["spec"]["restartPolicy"] = "Never"
        assert job.task.kubernetes.template == template
        if spec["schedule"] == "0 0 31 2 *":
            assert (job.schedule, row["result"]) == (None, "changed")
        else:
            check_times(job.schedule, spec["schedule"], spec.get("timeZone", "UTC"))


@pytest.mark.ci_cases("user")
@pytest.mark.slow
@pytest.mark.parametrize("source", SOURCES)
def test_files_pass_lint_and_do_not_depend_on_how_the_source_was_saved(source, run_import, cli, tmp_path):
    report = import_all(run_import, source)
    assert cli("lint", str(report.directory)).code == 0
    assert import_all(run_import, source).files == report.files
    report = import_all(run_import, source, saved_as(bytes, source, tmp_path))  # job files record the path
    for name, variant in VARIANTS.items():
        files = import_all(run_import, source, saved_as(variant, source, tmp_path)).files
        assert files == report.files, name


@pytest.mark.slow
@pytest.mark.parametrize(("source", "columns"), [("system", 6), ("user", 5)])
def test_tabs_between_the_columns_give_the_same_jobs(source, columns, run_import, tmp_path):
    def with_tabs(content):
        lines = [
            b"\t".join(line.split(None, columns - 4 * line.startswith(b"@")))
            if re.match(rb"\s*[0-9*@]", line)
            else line
            for line in content.split(b"\n")
        ]
        return b"\n".join(lines)

    expected = import_all(run_import, source, saved_as(bytes, source, tmp_path)).files
    assert import_all(run_import, source, saved_as(with_tabs, source, tmp_path)).files == expected


def test_tabs_in_yaml_are_named_as_the_cause(run_import, tmp_path):
    files = saved_as(lambda content: content.replace(b"\n  ", b"\n\t"), "cronjob", tmp_path)
    report = import_all(run_import, "cronjob", files)
    assert report.results == ["refused"] * 66
    assert all(re.match(r"line \d+ has a tab", detail) for detail in report.details)
