"""`tocsin backfill`: run the scheduled times of a past range."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Annotated, Any

import typer

from tocsin_cli import batch_actions
from tocsin_cli.client import Client, job_path
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, naming_flags, note, usage
from tocsin_cli.options import (
    Format,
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
    Yes,
    command_group,
    job_of,
    option_group,
    seconds_of,
)
from tocsin_cli.terminal import confirm
from tocsin_cli.views.counts import counted
from tocsin_cli.views.emit import Columns, Table, emit, emit_result, table_of
from tocsin_cli.views.times import Clock, span
from tocsin_cli.watching import follow_backfills

app = command_group("Run scheduled times of the past that never ran, or repeat them.")
BackfillArgument = Annotated[str, typer.Argument(metavar="BACKFILL", help="ID of a backfill.")]
Backfills = Annotated[
    list[str] | None,
    typer.Argument(metavar="[BACKFILL]...", help="IDs; default: selected by options.", show_default=False),
]
_CHANGED_STATES = {"pause": ("running",), "resume": ("paused",), "cancel": ("running", "paused")}
_ORDER = ("never", "failed", "cancelled", "skipped", "succeeded")
_TABLES = (Format.TABLE, Format.WIDE)


@app.command("start")
@option_group("selection", batch_actions.job_filter)
def start_backfill(
    job: batch_actions.Jobs = None,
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
    concurrency: Annotated[
        int, typer.Option("--max", min=1, max=100, help="Maximum concurrent runs of each job.")
    ] = 5,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show what would run.")] = False,
    wait: Annotated[
        bool, typer.Option("--wait", help="Show progress until the end; exit code 1 unless all runs succeed.")
    ] = False,
    timeout: Timeout = None,
    *,
    selection: dict[str, Any],
    expect: batch_actions.Expect = None,
    yes: Yes = False,
    output: Output = Format.TABLE,
    server: Server = None,
) -> int:
    """Start a backfill for each job. Times without an offset are in the job's time zone."""
    seconds = seconds_of(timeout)
    names = list(dict.fromkeys(job or ()))
    batch_actions.check_selection("jobs", names, selection)
    if (start is None) == (at is None) or (at and end):
        raise usage("the range is missing, or given twice", "use either --from and --to, or --at")
    body = {"from": start or at, "to": end, "again": again, "max": concurrency}
    flags = {"#/from": "--at" if at else "--from", "#/to": "--at" if at else "--to" if end else "--from"}
    is_single = len(names) == 1
    with Client(server) as client:
        request = _Request(client, body, flags | {"#/again": "--again"}, is_table=output in _TABLES)
        if is_single:
            backfills = [request.send(names[0], dry_run=dry_run)]
            if output in _TABLES:
                _show_plan(backfills[0], dry_run=dry_run)
        else:
            backfills = request.plan_all(names or batch_actions.active_jobs(client, selection, expect))
            if not dry_run:
                if backfills and selection and expect is None and not confirm(_question(backfills), yes=yes):
                    return ExitCode.NO
                backfills = request.start_all(backfills)
        has_succeeded = True
        if wait and not dry_run:
            backfills = follow_backfills(client, backfills, timeout=seconds)
            has_succeeded = _report_outcomes(backfills, is_single=is_single)
    if output not in _TABLES:
        emit(backfills, output, name="backfillId", single=is_single)
    return ExitCode.OK if has_succeeded and not request.refusals else ExitCode.NO


class _Request:
    """Request for a backfill of the same range, for one job or for several. `flags` is by pointer."""

    def __init__(
        self, client: Client, body: dict[str, Any], flags: dict[str, str], *, is_table: bool
    ) -> None:
        self._client = client
        self._body = body
        self._flags = flags
        self._is_table = is_table
        self.refusals: dict[str, Failure] = {}  # by job

    def send(self, job: str, *, dry_run: bool) -> Any:
        """Return the started backfill of a job, or its plan. Raises Failure."""
        params = {"dryRun": "true"} if dry_run else None
        with naming_flags(self._flags):
            return self._client.send(
                "POST", f"{job_path(job)}/backfills", body=self._body, params=params
            ).body

    def plan_all(self, jobs: list[str]) -> list[dict[str, Any]]:
        """Show what would run, and return the plans that have runs. Raises Failure if there are only refusals."""
        plans = []
        for job in jobs:
            with self._collecting_refusal(job):
                plan = self.send(job, dry_run=True)
                note(f"{job}: {_summary(plan)}")
                _warn_about_upstream(plan, dry_run=True)
                plans.append(plan)
        if self.refusals and not plans:
            raise next(iter(self.refusals.values()))
        for job in self.refusals:
            self._note_refusal(job)
        _note_left_out(plans)
        if not (plans := [plan for plan in plans if plan["total"]]):
            note("nothing to run" if jobs else "no jobs match")
        return plans

    def start_all(self, plans: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Start the planned backfills, and return those that the server has accepted."""
        backfills = []
        for job in (plan["jobName"] for plan in plans):
            with self._collecting_refusal(job):
                backfills.append(self.send(job, dry_run=False))
            if job in self.refusals:
                self._note_refusal(job)
            elif self._is_table:
                print(backfills[-1]["backfillId"], flush=True)
        if plans:
            note(f"started: {counted(len(backfills), 'backfill')}")
        return backfills

    @contextmanager
    def _collecting_refusal(self, job: str) -> Iterator[None]:
        """Record the failure of one job, unless the other jobs would fail for the same cause."""
        try:
            yield
        except Failure as failure:
            if _affects_all(failure):
                raise
            if failure.problem_codes & {"no_schedule", "no_time"}:
                note(f"{job}: no scheduled time in this range")
            else:
                self.refusals[job] = failure

    def _note_refusal(self, job: str) -> None:
        failure = self.refusals[job]
        note(f"{job}: {'; '.join(failure.problems) or failure.message}; {failure.fix}")


def _question(plans: list[dict[str, Any]]) -> str:
    jobs = batch_actions.counted_names([plan["jobName"] for plan in plans], "job")
    return f"Start {counted(sum(plan['total'] for plan in plans), 'run')} of {jobs}?"


def _report_outcomes(backfills: list[dict[str, Any]], *, is_single: bool) -> bool:
    """Print how each backfill has ended, and return whether all runs have succeeded."""
    for backfill in backfills:
        job = "" if is_single else f"{backfill['jobName']} "
        cancelled = f", {backfill['cancelled']} cancelled" if backfill.get("cancelled") else ""
        note(
            f"{job}{backfill['state']}: {backfill['succeeded']} succeeded, {backfill['failed']} failed{cancelled}"
        )
    return not any(item["failed"] or item.get("cancelled") or item["state"] != "ended" for item in backfills)


def _show_plan(backfill: dict[str, Any], *, dry_run: bool) -> None:
    if backfill["backfillId"]:
        print(backfill["backfillId"], flush=True)
    note(_summary(backfill))
    _warn_about_upstream(backfill, dry_run=dry_run)
    _note_left_out([backfill])
    if dry_run:
        for time in backfill["times"]:
            columns = (time["localTime"], time["nominalTime"], time["status"] or "never ran")
            print("  ".join((*columns, *time.get("missingUpstream", ()))))


def _warn_about_upstream(backfill: dict[str, Any], *, dry_run: bool) -> None:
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


def _note_left_out(plans: list[dict[str, Any]]) -> None:
    if any(plan["again"] == "none" and plan["outcomes"].keys() & {"failed", "cancelled"} for plan in plans):
        note("failed and cancelled times are left out; add --again failed to run them")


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
@option_group("selection", batch_actions.job_filter)
def pause_backfill(
    backfill: Backfills = None,
    reason: Reason = None,
    *,
    selection: dict[str, Any],
    expect: batch_actions.Expect = None,
    yes: Yes = False,
    output: ResultOutput = None,
    server: Server = None,
) -> int:
    """Pause backfills, by ID or by their jobs; their unfinished runs continue."""
    with Client(server) as client:
        change = _Change(client, "pause", reason, output)
        return change.apply(backfill or [], selection, expect=expect, yes=yes)


@app.command("resume")
@option_group("selection", batch_actions.job_filter)
def resume_backfill(
    backfill: Backfills = None,
    *,
    selection: dict[str, Any],
    expect: batch_actions.Expect = None,
    yes: Yes = False,
    output: ResultOutput = None,
    server: Server = None,
) -> int:
    """Resume paused backfills, by ID or by their jobs."""
    with Client(server) as client:
        change = _Change(client, "resume", None, output)
        return change.apply(backfill or [], selection, expect=expect, yes=yes)


@app.command("cancel")
@option_group("selection", batch_actions.job_filter)
def cancel_backfill(
    backfill: Backfills = None,
    reason: Reason = None,
    *,
    selection: dict[str, Any],
    expect: batch_actions.Expect = None,
    yes: Yes = False,
    output: ResultOutput = None,
    server: Server = None,
) -> int:
    """Cancel backfills and their unfinished runs, by ID or by their jobs."""
    with Client(server) as client:
        change = _Change(client, "cancel", reason, output)
        return change.apply(backfill or [], selection, expect=expect, yes=yes)


@dataclass(frozen=True)
class _Change:
    """Pause, resume or cancellation of backfills."""

    client: Client
    action: str
    reason: str | None
    output: Format | None

    def apply(self, ids: list[str], selection: dict[str, Any], *, expect: int | None, yes: bool) -> int:
        """Change the named backfills or those of the matching jobs, and return the exit code. Raises Failure."""
        if bool(ids) == bool(selection):
            detail = "given both by ID and by options" if ids else "not selected"
            fix = "pass IDs from `tocsin backfill list`, or options such as --label team=billing"
            raise usage(f"backfills are {detail}", fix)
        ids = list(dict.fromkeys(map(_check_id, ids)))
        if len(ids) == 1:
            emit_result(self._send(ids[0]), self.output, name="backfillId")
            return ExitCode.OK
        if selection:
            backfills = self._matching(selection)
            batch_actions.check_count("backfill", len(backfills), expect)
            jobs = batch_actions.counted_names(sorted({item["jobName"] for item in backfills}), "job")
            question = f"{self.action.capitalize()} {counted(len(backfills), 'backfill')} of {jobs}?"
            if not backfills:
                note("no backfills match")
            elif expect is None and not confirm(question, yes=yes):
                return ExitCode.NO
            ids = [item["backfillId"] for item in backfills]
        changed = [backfill for backfill in map(self._try_send, ids) if backfill]
        emit_result(changed, self.output, name="backfillId")
        return ExitCode.OK if len(changed) == len(ids) else ExitCode.NO

    def _matching(self, selection: dict[str, Any]) -> list[dict[str, Any]]:
        """Return the backfills of the matching jobs that the action would change. The jobs may be paused."""
        states = _CHANGED_STATES[self.action]
        backfills = [item for item in self.client.items("/backfills", None) if item["state"] in states]
        job_ids = {job["jobId"] for job in self.client.items("/jobs", None, **selection)}
        return [item for item in backfills if item["jobId"] in job_ids]

    def _send(self, backfill: str) -> Any:
        body = {"reason": self.reason} if self.reason else {}
        changed = self.client.post(f"/backfills/{backfill}/{self.action}", body)
        note(f"{changed['backfillId']} is {changed['state']}")
        if changed["state"] == "paused" and changed["running"]:
            runs = counted(changed["running"], "unfinished run")
            note(
                f"it still has {runs}; to hold those that have not begun: tocsin job pause {changed['jobName']}"
            )
        return changed

    def _try_send(self, backfill: str) -> Any:
        """Return the changed backfill, or report why it was refused and return None."""
        try:
            return self._send(backfill)
        except Failure as failure:
            if _affects_all(failure):
                raise
            note(f"{backfill}: {failure.message}; {failure.fix}")
            return None


def _affects_all(failure: Failure) -> bool:
    """Return whether the requests for the other items would fail for the same cause."""
    return failure.exit_code is ExitCode.AUTH or failure.code in ("unreachable", "timeout")


def _check_id(backfill: str) -> str:
    """Return the ID of a backfill. Raises Failure if it is not valid."""
    from tocsin.ids import parse_backfill_id

    if parse_backfill_id(backfill) is None:
        raise usage(f"{backfill!r} is not a valid backfill ID", "use an ID from `tocsin backfill list`")
    return backfill


def _table(clock: Clock) -> Table:
    columns: Columns = {
        "BACKFILL": "backfillId",
        "JOB": "jobName",
        "STATE": "state",
        "DONE": "succeeded",
        "FAILED": "failed",
        "CANCELLED": "cancelled",
        "RUNNING": "running",
        "TOTAL": "total",
        "STARTED": clock.column("createdAt"),
        "REASON": "reason",
    }
    return table_of(columns)
