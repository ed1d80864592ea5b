"""`tocsin lint`: validate job files without a server."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Annotated

import typer

from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import note, usage
from tocsin_cli.options import Files, Format, Modules, Output, Paths, command_group, paths_of
from tocsin_cli.views.counts import counted

if TYPE_CHECKING:
    from datetime import datetime

    from tocsin_cli.files.findings import Finding
    from tocsin_cli.files.jobfile import JobFile

app = command_group()


@app.command()
def lint(
    path: Paths = None,
    file: Files = None,
    module: Modules = None,
    strict: Annotated[bool, typer.Option("--strict", help="Exit with code 1 also for warnings.")] = False,
    allow: Annotated[
        list[str] | None,
        typer.Option("--allow", metavar="CODE", help="Suppress warnings with this code. Repeatable."),
    ] = None,
    github: Annotated[bool, typer.Option("--github", help="Print annotations for GitHub Actions.")] = False,
    output: Output = Format.TABLE,
) -> int:
    """Validate job files without a server; exit code 1 for errors, but not for warnings."""
    from tocsin.clock import now
    from tocsin_cli.files.findings import unusable
    from tocsin_cli.files.jobfile import load, warnings_of
    from tocsin_cli.files.references import reference_warnings

    loaded = load(paths_of("lint", path, file, module), modules=module or ())
    allowed = _warning_codes(allow or ())
    without_runs = [(entry.name, finding) for entry in loaded.jobs for finding in _never_runs(entry, now())]
    errors = loaded.findings + [finding for _, finding in without_runs]
    # A job with an error is not loaded, and would be reported as missing.
    missing = () if loaded.findings else reference_warnings(loaded.jobs, None)
    warnings = [item for item in (*warnings_of(loaded.jobs, now()), *missing) if item.warning not in allowed]
    findings = errors + warnings
    if github:
        texts = [item.annotation() for item in findings]
    elif output in {Format.JSON, Format.JSONL}:
        items = [item.as_dict() for item in findings]
        texts = (
            [json.dumps(item) for item in items] if output is Format.JSONL else [json.dumps(items, indent=2)]
        )
    else:
        texts = [str(item) for item in findings]
    for text in texts:
        print(text)
    if errors:
        valid_names = {entry.name for entry in loaded.jobs} - {name for name, _ in without_runs}
        note(f"{counted(len(errors), 'error')}, {counted(len(valid_names), 'valid job')}")
        return ExitCode.NO
    if not loaded.jobs:
        raise unusable("the files contain no jobs", "add a job, or pass another path")
    warning_summary = f", {counted(len(warnings), 'warning')}" if warnings else ""
    note(counted(len(loaded.jobs), "valid job") + warning_summary)
    return ExitCode.NO if strict and warnings else ExitCode.OK


def _warning_codes(codes: Iterable[str]) -> frozenset[str]:
    """Return the codes of warnings. Raises Failure (2) for an unknown code."""
    from tocsin.json_losses import NUMBER_CHANGED
    from tocsin.model import job_advice
    from tocsin.schedules import advice
    from tocsin_cli.files import references

    valid_codes = (*advice.CODES, *job_advice.CODES, *references.CODES, NUMBER_CHANGED)
    requested = frozenset(codes)
    if unknown := sorted(requested.difference(valid_codes)):
        raise usage(f"unknown warning code `{unknown[0]}`", f"use one of {', '.join(valid_codes)}")
    return requested


def _never_runs(entry: JobFile, now: datetime) -> Iterator[Finding]:
    """Yield an error if the schedule has no future times, because the server rejects such a job."""
    from tocsin.errors import InvalidError
    from tocsin.store.jobs.next_trigger import first_scheduled_at
    from tocsin_cli.files.findings import Finding, nearest

    try:
        first_scheduled_at(entry.job, now)
    except InvalidError as error:
        for problem in error.problems:
            yield Finding(
                file=entry.file,
                place=nearest(entry.places, problem.pointer),
                pointer=problem.pointer,
                problem=problem.detail,
                fix=f"{problem.fix}; delete the file if the job is no longer needed",
            )
