"""`tocsin apply`: create and update jobs from job files. Deletes only jobs that were removed from their set.

`tocsin diff` shows the same plan. Its exit code is 0 without differences and 1 otherwise.
"""

from __future__ import annotations

import gc
import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from tocsin_cli.client import Client
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, note
from tocsin_cli.options import Files, Format, Modules, Output, Paths, Server, Yes, command_group, paths_of
from tocsin_cli.terminal import confirm
from tocsin_cli.views.counts import counted

if TYPE_CHECKING:
    from tocsin_cli.files.jobfile import JobFile
    from tocsin_cli.files.plan import Step

_MAX_WARNINGS = 20
_GC_OBJECTS = 50_000  # new objects between collections, each of which may examine all jobs loaded so far
SetName = Annotated[
    str | None,
    typer.Option(
        "--set", help="Name of the set that these files define; its jobs without a file are deleted."
    ),
]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Show the plan without changing anything.")]
MaxDelete = Annotated[
    int | None, typer.Option("--max-delete", min=0, help="With --set: maximum number of jobs to delete.")
]
TakeOver = Annotated[
    bool, typer.Option("--take-over", help="With --set: take over jobs that belong to another set.")
]
app = command_group()


@app.command()
def apply(
    path: Paths = None,
    file: Files = None,
    module: Modules = None,
    yes: Yes = False,
    dry_run: DryRun = False,
    name: SetName = None,
    max_delete: MaxDelete = None,
    take_over: TakeOver = False,
    output: Output = Format.TABLE,
    server: Server = None,
) -> int:
    """Create and update jobs from job files. With --set, also delete the jobs of the set that have no file."""
    from tocsin_cli import applying
    from tocsin_cli.files.plan import Action
    from tocsin_cli.views.plans import summary

    jobs = jobs_of(paths_of("apply", path, file, module), module or ())
    with Client(server) as client:
        jobs = applying.add_to_set(jobs, name) if name else jobs
        members = applying.members_of(client, name) if name else {}
        steps = applying.plan(client, jobs, members)
        steps += applying.deletions(members, jobs, name or "", max_delete)
        show(steps, jobs, output)
        warn(client, steps, jobs)
        if name and not take_over:
            applying.check_other_sets(steps, name)
        changes = sum(step.action is not Action.UNCHANGED for step in steps)
        if failures := applying.apply_changes(client, steps, dry_run=True)[1]:
            return _report(failures, "nothing was written")
        if not changes:
            note(summary(steps, applied=False))
            return ExitCode.OK
        if dry_run:
            note(f"{summary(steps, applied=False)} · {client.destination()}")
            return ExitCode.OK
        destination = client.destination()
        planned = f"{counted(changes, 'change')} to {destination}"
        refusal = f"not applied: {planned} {'needs' if changes == 1 else 'need'} confirmation"
        if not confirm(f"Apply {planned}?", yes=yes, output=output, refusal=refusal):
            return ExitCode.NO
        written, failures = applying.apply_changes(client, steps)
    if failures:
        outcome = f"applied {written} of {counted(changes, 'change')}; correct the others and apply again"
        code = _report(failures, outcome)
        return ExitCode.NO if written else code
    note(f"{summary(steps, applied=True)} · {destination}")
    return ExitCode.OK


def _report(failures: list[Failure], outcome: str) -> int:
    """Print the rejected requests and the outcome; return the exit code of the first."""
    note("\n".join([*(failure.text() for failure in failures), outcome]))
    return failures[0].exit_code


def jobs_of(paths: list[str], modules: Sequence[str] = ()) -> list[JobFile]:
    """Return the jobs of the files. Raises Failure (7) with all findings."""
    from tocsin_cli.files.findings import failure, unusable
    from tocsin_cli.files.jobfile import load

    gc.set_threshold(_GC_OBJECTS)
    loaded = load(paths, modules=modules)
    if loaded.findings:
        raise failure(loaded.findings)
    if not loaded.jobs:
        raise unusable("the files contain no jobs", "add a job, or pass another path")
    return loaded.jobs


def warn(client: Client, steps: list[Step], jobs: list[JobFile]) -> None:
    """Print warnings about missing channels and upstream jobs, new and changed jobs, numbers, and pauses."""
    from tocsin_cli.applying import look_up
    from tocsin_cli.files.jobfile import warnings_of
    from tocsin_cli.files.plan import Action
    from tocsin_cli.files.references import outside_names, reference_warnings

    changed = {step.name for step in steps if step.action is not Action.UNCHANGED}
    # Jobs that are about to be deleted are not looked up.
    on_server = look_up(client, [name for name in outside_names(jobs) if name not in changed])
    warnings = list(reference_warnings(jobs, on_server))
    warnings += warnings_of(
        [entry for entry in jobs if entry.name in changed or entry.number_warnings], client.now
    )
    for warning in warnings[:_MAX_WARNINGS]:
        note(str(warning))
    if len(warnings) > _MAX_WARNINGS:
        note(
            f"… and {counted(len(warnings) - _MAX_WARNINGS, 'more warning')}; `tocsin lint` shows all of them"
        )
    if paused := [step.name for step in steps if step.stays_paused]:
        names = ", ".join(paused[:_MAX_WARNINGS]) + (", …" if len(paused) > _MAX_WARNINGS else "")
        note(
            f"still paused: {names}; to resume, write `paused: false` or run `tocsin job resume {paused[0]}`"
        )


def show(steps: list[Step], jobs: list[JobFile], output: Format) -> None:
    """Print the plan on stdout."""
    from tocsin_cli.files.plan import Action
    from tocsin_cli.views.emit import yaml_documents
    from tocsin_cli.views.plans import as_dict, plan_text

    match output:
        case Format.JSON:
            print(json.dumps([as_dict(step) for step in steps], ensure_ascii=False, indent=2))
        case Format.JSONL:
            for step in steps:
                print(json.dumps(as_dict(step), ensure_ascii=False))
        case Format.YAML:
            print(yaml_documents([as_dict(step) for step in steps]), end="")
        case Format.NAME:
            for step in steps:
                if step.action is not Action.UNCHANGED:
                    print(step.name)
        case _:
            if text := plan_text(steps, zones_of(jobs)):
                print(text)


def zones_of(jobs: list[JobFile]) -> dict[str, str | None]:
    """Return the time zone of each job by its name."""
    return {job.name: job.job.schedule.time_zone if job.job.schedule else None for job in jobs}


@app.command()
def diff(
    path: Paths = None,
    file: Files = None,
    module: Modules = None,
    name: SetName = None,
    as_markdown: Annotated[
        bool, typer.Option("--markdown", help="Print Markdown, for a comment or $GITHUB_STEP_SUMMARY.")
    ] = False,
    output: Output = Format.TABLE,
    server: Server = None,
) -> int:
    """Show the changes that apply would make; exit code 1 if there are any."""
    from tocsin_cli.applying import add_to_set, deletions, members_of, plan
    from tocsin_cli.files.plan import Action
    from tocsin_cli.views.plans import markdown, summary

    jobs = jobs_of(paths_of("diff", path, file, module), module or ())
    with Client(server) as client:
        jobs = add_to_set(jobs, name) if name else jobs
        members = members_of(client, name) if name else {}
        steps = plan(client, jobs, members) + deletions(members, jobs, name or "", len(members))
        if as_markdown:
            print(markdown(steps, zones_of(jobs)))
        else:
            show(steps, jobs, output)
        warn(client, steps, jobs)
    note(summary(steps, applied=False))
    return ExitCode.NO if any(step.action is not Action.UNCHANGED for step in steps) else ExitCode.OK
