"""`tocsin job`: list, show, pause, run and delete jobs. `create` and `edit` are in `job_edit.py`."""

from __future__ import annotations

from typing import Annotated, Any, Literal

import typer

from tocsin.model.tasks.task_kinds import JOB_KINDS
from tocsin_cli import batch_actions
from tocsin_cli.client import Client, job_path
from tocsin_cli.commands.job_edit import create, edit, warn_about_beat
from tocsin_cli.commands.run import LIVE_STATES, TaskChanges, show_result
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import naming_flags, note, usage
from tocsin_cli.flags import task_patch
from tocsin_cli.options import (
    DetailOutput,
    Format,
    JobArgument,
    Limit,
    Output,
    Reason,
    ResultOutput,
    Server,
    Team,
    Time,
    TimeMode,
    Timeout,
    Wait,
    Yes,
    command_group,
    option_group,
)
from tocsin_cli.terminal import confirm, warn_about_runs
from tocsin_cli.views.counts import counted
from tocsin_cli.views.details import print_details
from tocsin_cli.views.emit import emit, emit_result
from tocsin_cli.views.job_details import job_details
from tocsin_cli.views.jobs import job_file, job_table
from tocsin_cli.views.times import Clock

app = command_group("Create, list, edit, pause, run and delete jobs.")
app.command("create")(create)
_LATEST_RUNS = 5
_MAX_LISTED_RUNS = 20  # listed when a job is deleted


@app.command("list")
def list_jobs(
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    name: batch_actions.Name = None,
    owner: batch_actions.Owner = None,
    label: Annotated[
        list[str] | None, typer.Option("--label", metavar="KEY=VALUE", help="Jobs with this label.")
    ] = None,
    kind: Annotated[
        str | None,
        typer.Option("--kind", help=f"Kinds, separated by commas: {', '.join(JOB_KINDS)}."),
    ] = None,
    text: Annotated[
        str | None,
        typer.Option("--text", help="Jobs whose definition contains this text, such as a host name."),
    ] = None,
    paused: Annotated[
        bool | None, typer.Option("--paused/--active", help="Only paused or only active jobs.")
    ] = None,
    limit: Limit = 200,
    partial: Annotated[
        bool,
        typer.Option(
            "--partial", help="List the other jobs if a shard is unreachable; exit code 1 in that case."
        ),
    ] = False,
    server: Server = None,
    team: Team = None,
) -> int:
    """List jobs."""
    with Client(server, team=team) as client:
        filters: dict[str, Any] = {"label": label or None, "partial": "true" if partial else None}
        if paused is not None:
            filters["paused"] = str(paused).lower()
        jobs = list(client.items("/jobs", limit, name=name, owner=owner, kind=kind, text=text, **filters))
        show(jobs, client, output, time)
        for shard, detail in client.incomplete.items():
            note(f"incomplete list: shard {shard} is unreachable: {detail}")
    if client.more:
        note(f"showing {counted(limit, 'job')}; use --limit to see more")
    return ExitCode.NO if client.incomplete else ExitCode.OK


@app.command("get")
def get_job(
    job: JobArgument,
    output: DetailOutput = None,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """Show a job with its latest runs; `-o yaml` prints its job file."""
    with Client(server, team=team) as client:
        job_data = client.get(job_path(job))
        if output:
            show([job_data], client, output, time, single=True)
            return
        job_id = job_data["jobId"]
        runs = list(client.items(f"{job_path(job_id)}/runs", _LATEST_RUNS))
        print_details(
            job_details(job_data, runs, Clock(mode=time, now=client.now), client.link(f"jobs/{job_id}"))
        )


app.command("edit")(edit)


@app.command("pause")
@option_group("selection", batch_actions.job_filter)
def pause_jobs(
    job: batch_actions.Jobs = None,
    reason: Reason = None,
    *,
    selection: dict[str, Any],
    expect: batch_actions.Expect = None,
    yes: Yes = False,
    output: ResultOutput = None,
    server: Server = None,
) -> int:
    """Pause jobs, and hold their scheduled runs that have not begun."""
    return _set_paused(
        "pause", job or [], selection, server, reason=reason, expect=expect, yes=yes, output=output
    )


@app.command("resume")
@option_group("selection", batch_actions.job_filter)
def resume_jobs(
    job: batch_actions.Jobs = None,
    *,
    selection: dict[str, Any],
    expect: batch_actions.Expect = None,
    yes: Yes = False,
    output: ResultOutput = None,
    server: Server = None,
) -> int:
    """Resume paused jobs with their held runs, and from their next scheduled time."""
    return _set_paused("resume", job or [], selection, server, expect=expect, yes=yes, output=output)


def _set_paused(
    action: Literal["pause", "resume"],
    names: list[str],
    selection: dict[str, Any],
    server: str | None,
    *,
    reason: str | None = None,
    expect: int | None,
    yes: bool,
    output: Format | None,
) -> int:
    """Pause or resume jobs. A selection by options skips the jobs that are already in the requested state."""
    with Client(server) as client:
        if len(names) == 1 and not selection:
            changed = client.post(f"{job_path(names[0])}/{action}", {"reason": reason} if reason else {})
            note(f"{action}d {names[0]}")
            if reason and changed["pauseReason"] != reason:
                note("the job was already paused, so the new reason is not stored")
            warn_about_runs(changed)
            if output:
                show([changed], client, output, TimeMode.RELATIVE, single=True)
            return 0
        matching = selection | {"paused": "true"} if selection and action == "resume" else selection
        return batch_actions.apply_action(
            client, "jobs", action, names, matching, reason=reason, expect=expect, yes=yes, output=output
        )


@app.command("run")
def run_job(
    job: JobArgument,
    scheduled_time: Annotated[
        str | None,
        typer.Option(
            "--for",
            metavar="TIME",
            help="Scheduled time that the run gets, in the job's time zone, or a day such as yesterday for its "
            "first one; default: now.",
        ),
    ] = None,
    wait: Wait = False,
    timeout: Timeout = None,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    *,
    again: Annotated[
        bool, typer.Option("--again", help="Run the time of --for even if it has run before.")
    ] = False,
    changes: TaskChanges = None,
) -> int:
    """Run a job immediately, or do the work of a day or a time."""
    if again and scheduled_time is None:
        raise usage("--again needs --for", "name the day or time: --for yesterday --again")
    fields = {"nominalTime": scheduled_time, "again": again or None, "task": changes and task_patch(changes)}
    with Client(server) as client, naming_flags({"#/nominalTime": "--for"}):
        run = client.post(
            f"{job_path(job)}/runs", {name: value for name, value in fields.items() if value is not None}
        )
        warn_about_runs(run, is_of_runs=True)
        return show_result(client, run, wait=wait, timeout=timeout, output=output, time=time)


@app.command("delete")
@option_group("selection", batch_actions.job_filter)
def delete_job(
    job: batch_actions.Jobs = None,
    yes: Yes = False,
    *,
    selection: dict[str, Any],
    expect: batch_actions.Expect = None,
    cancel_runs: Annotated[
        bool,
        typer.Option("--cancel-runs", help="Also cancel runs that have begun or were started manually."),
    ] = False,
    force: Annotated[
        bool, typer.Option("--force", help="Delete the job even if other jobs run after it.")
    ] = False,
    output: ResultOutput = None,
    server: Server = None,
) -> int:
    """Delete jobs, and cancel their scheduled runs that have not begun. The history is kept."""
    with Client(server) as client:
        if not job or len(job) > 1 or selection:
            if cancel_runs:
                raise usage(
                    "--cancel-runs works only with a single job",
                    "cancel the runs of several jobs with `tocsin run cancel --name …`",
                )
            return batch_actions.apply_action(
                client, "jobs", "delete", job or (), selection, expect=expect, yes=yes, output=output
            )
        return _delete_one(client, job[0], yes=yes, cancel_runs=cancel_runs, force=force, output=output)


def _delete_one(
    client: Client, job: str, *, yes: bool, cancel_runs: bool, force: bool, output: Format | None
) -> int:
    """Delete a job after listing its unfinished runs, since users may expect these to be cancelled."""
    job_data = client.get(job_path(job))
    path = job_path(job_data["jobId"])

    def live_runs() -> list[str]:
        return [run["runId"] for run in client.items(f"{path}/runs", _MAX_LISTED_RUNS, status=LIVE_STATES)]

    if live := live_runs():
        count = f"{len(live)} or more" if len(live) == _MAX_LISTED_RUNS else len(live)
        advice = (
            "the deletion cancels all live runs"
            if cancel_runs
            else "scheduled runs that have not begun will be cancelled; --cancel-runs also cancels the others"
        )
        note(f"{count} {'run has' if count == 1 else 'runs have'} not ended; {advice}")
    if "notice" in job_data["task"]:
        warn_about_runs(client.get(f"{path}/dependencies"))
    if not confirm(f"Delete the job {job_data['name']} ({job_data['jobId']})?", yes=yes):
        return 1
    query = [*(["runs=cancel"] if cancel_runs else []), *(["force=true"] if force else [])]
    client.delete("?".join([path, *(["&".join(query)] if query else [])]))
    note(f"deleted {job_data['name']}")
    if live:
        note(f"to list its runs: tocsin run list {job_data['jobId']}")
    warn_about_beat(job_data)
    if live and cancel_runs:
        note(f"cancelled: {', '.join(live)}")
    elif not cancel_runs and (continuing := live_runs()):
        note(f"still running: {', '.join(continuing)}")
        note(f"to cancel: tocsin run cancel --name {job_data['name']}")
    emit_result(job_data, output, name="name")
    return 0


def show(
    jobs: list[dict[str, Any]], client: Client, output: Format, time: TimeMode, *, single: bool = False
) -> None:
    """Print jobs on stdout."""
    table = job_table(Clock(mode=time, now=client.now))
    emit(jobs, output, name="name", table=table, single=single, document=job_file)
