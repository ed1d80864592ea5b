"""`tocsin run`: list, show, watch, retry and cancel runs."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Annotated, Any, Literal

import typer

from tocsin_cli import batch_actions
from tocsin_cli.batch_actions import RunFilter
from tocsin_cli.client import Client, job_path, run_path
from tocsin_cli.exits import ExitCode, exit_for_run
from tocsin_cli.failures import Failure, naming_flags, note, usage
from tocsin_cli.flags import task_patch
from tocsin_cli.job_zones import run_clock
from tocsin_cli.options import (
    DetailOutput,
    Format,
    Limit,
    OptionalJob,
    Output,
    Reason,
    ResultOutput,
    RunArgument,
    Server,
    Team,
    Time,
    TimeMode,
    Timeout,
    Wait,
    Yes,
    command_group,
    job_of,
    option_group,
    seconds_of,
)
from tocsin_cli.retries import confirm_retry
from tocsin_cli.terminal import warn_about_runs
from tocsin_cli.views.counts import counted
from tocsin_cli.views.details import print_details
from tocsin_cli.views.emit import emit
from tocsin_cli.views.run_details import run_details
from tocsin_cli.views.runs import (
    GROUP_KEYS,
    last_traceback,
    progress,
    run_table,
    summary_table,
    waiting_table,
)
from tocsin_cli.views.tables import shown_run_id
from tocsin_cli.views.times import Clock

_EPOCH = "1970-01-01T00:00:00Z"
LIVE_STATES = "scheduled,waiting,queued,running"
app = command_group("List, watch, retry and cancel runs.")
TaskChanges = Annotated[
    list[str] | None,
    typer.Option(
        "--set",
        metavar="FIELD=VALUE",
        help="Change a field of the task for the new run only, such as http.json.amount=5; "
        "null removes it. Repeatable.",
    ),
]


@dataclass(frozen=True)
class WaitFilter:
    """Options that select waiting runs."""

    waiting: Annotated[
        bool,
        typer.Option("--waiting", help="Runs that are due and have not begun, with what each waits for."),
    ] = False
    waits_for: Annotated[
        str | None,
        typer.Option(
            "--waits-for", metavar="CAUSE", help="Waiting runs with these causes: rate,workers_full."
        ),
    ] = None
    target: Annotated[
        str | None, typer.Option("--target", help="Waiting runs with this host, image or function.")
    ] = None
    tier: Annotated[
        str | None, typer.Option("--tier", help="Waiting runs of these tiers: critical,default.")
    ] = None


@app.command("list")
@option_group("filters", RunFilter)
@option_group("waits", WaitFilter)
def list_runs(
    job: OptionalJob = None,
    *,
    filters: RunFilter,
    waits: WaitFilter,
    limit: Limit = 20,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """List runs, newest first. Without a job, list the runs of all jobs within the last day."""
    job = job_of(job, filters.job_option)
    with Client(server, team=team) as client:
        if waits != WaitFilter():
            runs = _waiting_runs(client, replace(filters, job_option=job), waits, limit)
            emit(runs, output, name="runId", table=waiting_table(Clock(mode=time, now=client.now)))
            return
        run_filter = _with_live_workflows(replace(filters, job_option=None).parameters(client))
        # This list also has the runs of a deleted job.
        if job and run_filter.keys() <= {
            "status",
            "from",
            "to",
        }:
            runs = list(client.items(f"{job_path(job)}/runs", limit, **run_filter))
            show(runs, client, output, time)
            return
        if job:
            run_filter = {"from": _EPOCH} | _with_live_workflows(
                replace(filters, job_option=job).parameters(client)
            )
        runs = list(client.items("/runs", limit, **run_filter))
        emit(runs, output, name="runId", table=run_table(run_clock(client, time), named=True))
        if client.more:
            note(f"showing {counted(limit, 'run')}; use --limit to see more")


def _waiting_runs(client: Client, filters: RunFilter, waits: WaitFilter, limit: int) -> list[dict[str, Any]]:
    """Return the runs that have waited longest. Raises Failure."""
    job_filter = filters.parameters(client)
    if job_filter.keys() - {"name", "owner", "label"}:
        fix = "omit --status, --reason, --cause, --since, --from and --to; select causes with --waits-for"
        raise usage("waiting runs cannot be selected by status, reason or time", fix)
    query = {"cause": waits.waits_for, "target": waits.target, "tier": waits.tier}
    with naming_flags({"?cause": "--waits-for", "?target": "--target", "?tier": "--tier"}):
        runs = list(client.items("/runs/waiting", limit, **job_filter, **query))
    if client.more:
        note(f"showing {counted(limit, 'run')}; use --limit to see more")
    return runs


def _with_live_workflows(run_filter: dict[str, Any]) -> dict[str, Any]:
    """Let `--status running` include the workflows that wait, whose stored status is `scheduled`."""
    if run_filter.get("status") != "running":
        return run_filter
    return {key: value for key, value in run_filter.items() if key != "status"} | {"inProgress": True}


@app.command("summary")
@option_group("filters", RunFilter)
def summarize_runs(
    job: OptionalJob = None,
    by: Annotated[
        str | None,
        typer.Option(
            "--by",
            help="Fields, separated by commas: cause, reason, job, status, and hour or day. "
            "Default: cause in tables, reason in other formats.",
        ),
    ] = None,
    unresolved: Annotated[
        bool,
        typer.Option("--unresolved", help="Failed runs of any age that were neither retried nor dismissed."),
    ] = False,
    tz: Annotated[
        str | None, typer.Option("--tz", help="IANA time zone of days and times; default UTC.")
    ] = None,
    *,
    filters: RunFilter,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """Count runs in groups, largest first; by default the runs of the last day."""
    by = by or ("cause" if output in (Format.TABLE, Format.WIDE) else "reason")
    fields = [field.strip() for field in by.split(",")]
    if unknown := [field for field in fields if field not in GROUP_KEYS]:
        raise usage(f"unknown field {unknown[0]!r} in --by", f"choose from {', '.join(GROUP_KEYS)}")
    if {"hour", "day"} <= set(fields):
        raise usage("--by cannot have both hour and day", "omit one of them")
    filters = replace(filters, job_option=job_of(job, filters.job_option))
    with Client(server, team=team) as client:
        run_filter = _with_live_workflows(filters.parameters(client))
        show_summary(client, fields, {"unresolved": unresolved, "zone": tz, **run_filter}, output, time)


def show_summary(
    client: Client, fields: list[str], query: dict[str, Any], output: Format, time: TimeMode
) -> None:
    """Print the runs that match a query, grouped by `fields`."""
    page = client.get("/runs/summary", by=fields, **query)
    table = summary_table(run_clock(client, time), query.get("zone"), fields, complete=page["complete"])
    name = "jobName" if "job" in fields else "cause" if "cause" in fields else "newestRunId"
    emit(page["items"], output, name=name, table=table)
    if not page["complete"]:
        note("not all runs were counted, so the numbers are lower bounds; narrow --since or add filters")
    if (shown_count := sum(group["count"] for group in page["items"])) < page["count"]:
        note(
            f"showing the largest groups, with {shown_count} of {page['count']} runs; add filters to see others"
        )


@app.command("get")
def get_run(
    run: RunArgument,
    output: DetailOutput = None,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """Show a run with its attempts, last traceback and output."""
    with Client(server, team=team) as client:
        run_data = client.get(run_path(client.run_id(run)))
        if output:
            show([run_data], client, output, time, single=True)
        else:
            show_details(client, run_data, time)


@app.command("why")
def explain_run(
    run: RunArgument,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """Explain what a run waits for, and what would let it continue."""
    with Client(server, team=team) as client:
        path = run_path(client.run_id(run))
        why = client.get(f"{path}/why")
        clock = run_clock(client, time)
        zone = clock.zone(client.get(path)) if any(cause["until"] for cause in why["causes"]) else None
    if output not in (Format.TABLE, Format.WIDE):
        emit([why], output, name="status", single=True)
        return
    for cause in why["causes"]:
        verb = "Times out" if cause["code"] == "running" else "Continues"
        until = f" {verb} {clock.show(cause['until'], zone)}." if cause["until"] else ""
        print(f"{cause['detail']}{until}")
        for blocker in cause["blockedBy"]:
            print(f"  {shown_run_id(blocker['runId'])}  {blocker['jobName']}  {blocker['status']}")
        if cause["fix"]:
            note(f"fix: {cause['fix']}")


@app.command("watch")
def watch_run(
    run: RunArgument,
    timeout: Timeout = None,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> int:
    """Watch a run until it has ended; the exit code is its outcome."""
    with Client(server, team=team) as client:
        return show_result(
            client,
            client.get(run_path(client.run_id(run))),
            wait=True,
            timeout=timeout,
            output=output,
            time=time,
        )


@app.command("logs")
def run_logs(
    run: RunArgument,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Continue until the run has ended.")] = False,
    attempt: Annotated[
        int | None, typer.Option("--attempt", min=1, help="Lines of this attempt only.")
    ] = None,
    timestamps: Annotated[
        bool, typer.Option("--timestamps", help="Print the time before each line.")
    ] = False,
    output: Annotated[
        Literal["json", "jsonl"] | None,
        typer.Option("-o", "--output", help="Print a JSON object for each line."),
    ] = None,
    server: Server = None,
    team: Team = None,
) -> None:
    """Print the logs of a run, with its stderr on stderr."""
    from tocsin_cli.terminal import note_break, write

    with Client(server, team=team) as client:
        run = client.run_id(run)
        run_path(run)  # validates the ID
        previous = None
        for line in client.logs(run, attempt=attempt, follow=follow):
            if output:
                print(line.model_dump_json(by_alias=True), flush=True)
            else:
                note_break(previous, line)
                write(line, timestamps=timestamps)
            previous = line


@app.command("retry")
@option_group("filters", RunFilter)
def retry_runs(
    run: batch_actions.Runs = None,
    wait: Wait = False,
    timeout: Timeout = None,
    *,
    filters: RunFilter,
    expect: batch_actions.Expect = None,
    yes: Yes = False,
    keep_time: Annotated[
        bool | None,
        typer.Option(
            "--keep-time/--new-time",
            help="Give the task the scheduled time of the repeated run, or the present time (the default).",
            show_default=False,
        ),
    ] = None,
    changes: TaskChanges = None,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
) -> int:
    """Retry ended runs, each as a new run.

    Options select failed runs, unless --status is given. A workflow starts over and repeats finished activities.
    To repair a scheduled time, use `tocsin job run --for TIME --again` or `tocsin failure retry` instead.
    """
    body = {"task": task_patch(changes)} if changes else {}
    time_option = {} if keep_time is None else {"keepTime": keep_time}
    with Client(server) as client:
        run_filter = filters.parameters(client)
        if run and len(run) == 1 and not run_filter:
            run = [client.run_id(run[0])]
            path = f"{run_path(run[0])}/retry"
            if not body and not confirm_retry(client, run, yes=yes):  # a workflow takes no changes
                return ExitCode.NO
            new_run = client.post(path, body | time_option)
            warn_about_runs(new_run, is_of_runs=True)
            return show_result(client, new_run, wait=wait, timeout=timeout, output=output, time=time)
        if wait or body:
            option = "--wait" if wait else "--set"
            raise usage(f"{option} works only with a single run", "check several runs with `tocsin run list`")
        selection = run_filter and {"status": "failed", **run_filter}
        return batch_actions.apply_action(
            client,
            "runs",
            "retry",
            run or (),
            selection,
            options=time_option,
            expect=expect,
            yes=yes,
            output=None if output is Format.TABLE else output,
        )


@app.command("start-now")
def start_run_now(
    run: RunArgument,
    reason: Reason = None,
    wait: Wait = False,
    timeout: Timeout = None,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
) -> int:
    """Start a run that waits for its backoff or its upstream jobs."""
    with Client(server) as client:
        started = client.post(f"{run_path(client.run_id(run))}/start-now", {"reason": reason})
        warn_about_runs(started, is_of_runs=True)
        return show_result(client, started, wait=wait, timeout=timeout, output=output, time=time)


@app.command("cancel")
@option_group("filters", RunFilter, without="reasons")
def cancel_runs(
    run: batch_actions.Runs = None,
    reason: Reason = None,
    *,
    filters: RunFilter,
    expect: batch_actions.Expect = None,
    yes: Yes = False,
    output: ResultOutput = None,
    server: Server = None,
) -> int:
    """Cancel unfinished runs of any age. A running attempt stops at its worker's next heartbeat."""
    with Client(server) as client:
        run_filter = filters.parameters(client)
        if run and len(run) == 1 and not run_filter:
            cancelled_run = client.post(
                f"{run_path(client.run_id(run[0]))}/cancel", {"reason": reason} if reason else {}
            )
            is_cancelled = cancelled_run["status"] == "cancelled"
            requested = f"cancellation of {run[0]} requested; its worker will stop it within seconds"
            note(f"cancelled {run[0]}" if is_cancelled else requested)
            if output:
                show([cancelled_run], client, output, TimeMode.RELATIVE, single=True)
            return ExitCode.OK
        selection = run_filter and {"status": LIVE_STATES, "from": _EPOCH, **run_filter}
        return batch_actions.apply_action(
            client,
            "runs",
            "cancel",
            run or (),
            selection,
            reason=reason,
            expect=expect,
            yes=yes,
            output=output,
        )


def show_result(
    client: Client, run: dict[str, Any], *, wait: bool, timeout: str | None, output: Format, time: TimeMode
) -> int:
    """Show a run. With `wait`, wait until it has ended and return its outcome as the exit code."""
    from tocsin_cli.watching import follow

    seconds = seconds_of(timeout)
    if not wait:
        show([run], client, output, time, single=True)
        return ExitCode.OK

    clock = run_clock(client, time)

    def report(state: dict[str, Any]) -> None:
        note(progress(state, replace(clock, now=client.now)))

    final_run = follow(client, run["runId"], timeout=seconds, report=report)
    show([final_run], client, output, time, single=True)
    return exit_for_run(final_run["status"])


def show(
    runs: list[dict[str, Any]],
    client: Client,
    output: Format,
    time: TimeMode,
    *,
    single: bool = False,
) -> None:
    """Print runs in the requested format."""
    if single:
        runs = [_decrypted(runs[0])]
    emit(runs, output, name="runId", table=run_table(run_clock(client, time)), single=single)
    if single and output in {Format.TABLE, Format.WIDE} and runs[0]["status"] != "succeeded":
        print(last_traceback([*runs[0].get("attempts", ()), runs[0]]), end="")


def show_details(client: Client, run: dict[str, Any], time: TimeMode) -> None:
    """Print the detail view of a run."""
    is_waiting = run["status"] in ("scheduled", "waiting", "queued")
    causes = client.get(f"{run_path(run['runId'])}/why")["causes"] if is_waiting else []
    job = _job(client, run["jobId"])
    link = client.link(f"runs/{run['runId']}")
    print_details(run_details(_decrypted(run), job, causes, Clock(mode=time, now=client.now), link))


def _decrypted(run: dict[str, Any]) -> dict[str, Any]:
    if not any("traceback" in failure for failure in (run, *run.get("attempts", ()))):
        return run
    from tocsin_cli.workflow_arguments import with_tracebacks

    return with_tracebacks(run)


def _job(client: Client, job: str) -> dict[str, Any] | None:
    """Return a job; None if it was deleted."""
    try:
        return dict(client.get(job_path(job)))
    except Failure as failure:
        if failure.exit_code is not ExitCode.NOT_FOUND:
            raise
        return None
