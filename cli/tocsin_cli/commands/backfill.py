"""`tocsin backfill`: run the scheduled times of a past range."""

from __future__ import annotations

from typing import Annotated, Any

import typer

from tocsin_cli.client import Client, job_path
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import naming_flags, note, usage
from tocsin_cli.options import (
    Format,
    JobArgument,
    JobOption,
    Limit,
    OptionalJob,
    Output,
    Reason,
    ResultOutput,
    Server,
    Team,
    Time,
    TimeMode,
    Timeout,
    command_group,
    job_of,
    seconds_of,
)
from tocsin_cli.views.counts import counted
from tocsin_cli.views.emit import Columns, Table, emit, emit_result, table_of
from tocsin_cli.views.times import Clock, span
from tocsin_cli.watching import follow_backfill

app = command_group("Run scheduled times of the past that never ran, or repeat them.")
BackfillArgument = Annotated[str, typer.Argument(metavar="BACKFILL", help="ID of a backfill.")]
_ORDER = ("never", "failed", "cancelled", "skipped", "succeeded")


@app.command("start")
def start_backfill(
    job: JobArgument,
    start: Annotated[
        str | None,
        typer.Option("--from", metavar="TIME", help="First scheduled time, or a date for a whole local day."),
    ] = None,
    end: Annotated[
        str | None,
        typer.Option("--to", metavar="TIME", help="Last scheduled time or day, or `now`; default: --from."),
    ] = None,
    at: Annotated[
        str | None, typer.Option("--at", metavar="TIME", help="Run only this scheduled time.")
    ] = None,
    again: Annotated[
        str,
        typer.Option(
            "--again",
            metavar="none|failed|all",
            help="Run only missing times (none), also failed ones, or all.",
        ),
    ] = "none",
    concurrency: Annotated[int, typer.Option("--max", min=1, max=100, help="Maximum concurrent runs.")] = 5,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would run.")] = False,
    wait: Annotated[
        bool, typer.Option("--wait", help="Show progress until the end; exit code 1 unless all runs succeed.")
    ] = False,
    timeout: Timeout = None,
    _yes: Annotated[
        bool, typer.Option("--yes", "-y", help="Accepted for scripts; this command never asks.")
    ] = False,
    output: Output = Format.TABLE,
    server: Server = None,
) -> int:
    """Start a backfill. Times without an offset are in the job's time zone."""
    seconds = seconds_of(timeout)
    if (start is None) == (at is None) or (at and end):
        raise usage("the range is missing, or given twice", "use either --from and --to, or --at")
    body = {"from": start or at, "to": end, "again": again, "max": concurrency}
    flags = {"#/from": "--at" if at else "--from", "#/to": "--at" if at else "--to" if end else "--from"}
    with Client(server) as client, naming_flags(flags | {"#/again": "--again"}):
        path = f"{job_path(job)}/backfills"
        if dry_run:
            backfill = client.send("POST", path, body=body, params={"dryRun": "true"}).body
        else:
            backfill = client.post(path, body)
        is_table = output in (Format.TABLE, Format.WIDE)
        if is_table:
            _show_plan(backfill, dry_run=dry_run)
        is_awaited = wait and backfill["backfillId"]
        if is_awaited:
            backfill = follow_backfill(client, backfill, timeout=seconds)
            note(f"{backfill['state']}: {backfill['succeeded']} succeeded, {backfill['failed']} failed")
    if not is_table:
        emit([backfill], output, name="backfillId", single=True)
    return ExitCode.NO if is_awaited and (backfill["failed"] or backfill["state"] != "ended") else ExitCode.OK


def _show_plan(backfill: dict[str, Any], *, dry_run: bool) -> None:
    if backfill["backfillId"]:
        print(backfill["backfillId"], flush=True)
    note(_summary(backfill))
    if lacking := [time for time in backfill["times"] if time.get("missingUpstream")]:
        first = f"{lacking[0]['localTime']}: {lacking[0]['missingUpstream'][0]}"
        listed = len(backfill["times"])
        share = (
            f"{len(lacking)} of the {'first ' if listed < backfill['total'] else ''}{counted(listed, 'time')}"
        )
        fix = (
            "backfill those jobs first"
            if dry_run
            else "backfill those jobs, then repeat this with --again all"
        )
        note(f"warning: upstream runs are missing for {share} ({first}); {fix}")
    if backfill["again"] == "none" and backfill["outcomes"].keys() & {"failed", "cancelled"}:
        note("failed and cancelled times are left out; add --again failed to run them")
    if dry_run:
        for time in backfill["times"]:
            columns = (time["localTime"], time["nominalTime"], time["status"] or "never ran")
            print("  ".join((*columns, *time.get("missingUpstream", ()))))


def _summary(backfill: dict[str, Any]) -> str:
    """Return what the range contains, and what will run."""
    outcomes = backfill["outcomes"]
    order = [*_ORDER, *(status for status in outcomes if status not in _ORDER)]
    texts = {"never": "never ran", "unknown": "older than the history or the job (may have run)"}
    counts = ", ".join(f"{outcomes[name]} {texts.get(name, name)}" for name in order if outcomes.get(name))
    seconds = backfill["estimateSec"]
    duration = f", about {span(seconds)}" if seconds else ""
    total = sum(outcomes.values())
    return f"{counted(total, 'time')}: {counts}. To run: {backfill['total']}{duration}."


@app.command("list")
def list_backfills(
    job: OptionalJob = None,
    job_option: JobOption = None,
    limit: Limit = 20,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """List backfills, newest first."""
    job = job_of(job, job_option)
    with Client(server, team=team) as client:
        reference = job_path(job).rpartition("/")[2] if job else None
        backfills = list(client.items("/backfills", limit, job=reference))
        emit(backfills, output, name="backfillId", table=_table(Clock(mode=time, now=client.now)))


@app.command("get")
def get_backfill(
    backfill: BackfillArgument,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """Show the progress of a backfill."""
    with Client(server, team=team) as client:
        item = client.get(f"/backfills/{_check_id(backfill)}")
        emit([item], output, name="backfillId", table=_table(Clock(mode=time, now=client.now)), single=True)


@app.command("pause")
def pause_backfill(
    backfill: BackfillArgument, reason: Reason = None, output: ResultOutput = None, server: Server = None
) -> None:
    """Pause a backfill; its unfinished runs continue."""
    _change("pause", backfill, reason, output, server)


@app.command("resume")
def resume_backfill(backfill: BackfillArgument, output: ResultOutput = None, server: Server = None) -> None:
    """Resume a paused backfill."""
    _change("resume", backfill, None, output, server)


@app.command("cancel")
def cancel_backfill(
    backfill: BackfillArgument, reason: Reason = None, output: ResultOutput = None, server: Server = None
) -> None:
    """Cancel a backfill and its unfinished runs."""
    _change("cancel", backfill, reason, output, server)


def _change(
    action: str, backfill: str, reason: str | None, output: Format | None, server: str | None
) -> None:
    with Client(server) as client:
        body = {"reason": reason} if reason else {}
        changed = client.post(f"/backfills/{_check_id(backfill)}/{action}", body)
    note(f"{changed['backfillId']} is {changed['state']}")
    emit_result(changed, output, name="backfillId")


def _check_id(backfill: str) -> str:
    """Return the ID of a backfill. Raises Failure if it is not valid."""
    from tocsin.ids import parse_backfill_id

    if parse_backfill_id(backfill) is None:
        raise usage(f"{backfill!r} is not a valid backfill ID", "use an ID from `tocsin backfill list`")
    return backfill


def _table(clock: Clock) -> Table:
    columns: Columns = {
        "BACKFILL": "backfillId", "JOB": "jobName", "STATE": "state", "DONE": "succeeded", "FAILED": "failed",
        "RUNNING": "running", "TOTAL": "total", "STARTED": clock.column("createdAt"), "REASON": "reason",
    }  # fmt: skip
    return table_of(columns)
