"""`tocsin failure`: unresolved failures, and messages that no worker could decode (the dead letters of the API)."""

from __future__ import annotations

import re
from dataclasses import astuple, dataclass, replace
from typing import Annotated, Any, Literal
from urllib.parse import quote

import typer

from tocsin_cli import batch_actions
from tocsin_cli.batch_actions import Expect, check_count
from tocsin_cli.client import Client, job_path, run_path
from tocsin_cli.commands.run import show_details, show_summary
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, note, usage
from tocsin_cli.job_zones import run_clock
from tocsin_cli.options import (
    DetailOutput,
    Format,
    From,
    JobOption,
    Limit,
    OptionalJob,
    Output,
    ResultOutput,
    Server,
    Team,
    Time,
    TimeMode,
    To,
    Yes,
    command_group,
    job_of,
    option_group,
    period_of,
)
from tocsin_cli.repairs import warn_of_kept_failures
from tocsin_cli.retries import confirm_retry
from tocsin_cli.terminal import Progress, confirm
from tocsin_cli.views.counts import counted
from tocsin_cli.views.emit import emit, emit_result
from tocsin_cli.views.runs import failed_run_table, message_table
from tocsin_cli.views.times import Clock

app = command_group("List, retry and dismiss unresolved failures, and messages that no worker could decode.")
_MESSAGE_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.I)
_BATCH_SIZE = 500  # runs per request
_MAX_RUNS = 10_000_000
Ids = Annotated[
    list[str] | None,
    typer.Argument(metavar="[RUN]...", help="IDs of runs or messages; default: selected by options."),
]
ItemId = Annotated[str, typer.Argument(metavar="ID", help="ID of a run or of a message.")]


@dataclass(frozen=True)
class FailureFilter:
    """Options that select unresolved failures; times are those of the failures."""

    job_option: JobOption = None
    owner: batch_actions.Owner = None
    reasons: batch_actions.Reasons = None
    cause: batch_actions.Cause = None
    since: Annotated[
        str | None,
        typer.Option("--since", metavar="DURATION", help="Runs that failed within this time, such as 2h."),
    ] = None
    start: From = None
    end: To = None

    def parameters(self, client: Client) -> dict[str, Any]:
        """Return the options as query parameters of the API."""
        values = {"job": self.job_option, "owner": self.owner, "reason": self.reasons, "cause": self.cause}
        values |= period_of(self.since, self.start, self.end, client.now)
        return {name: value for name, value in values.items() if value}


@dataclass(frozen=True)
class Action:
    """Retry or dismissal of failures."""

    verb: str
    past_tense: str
    operation: Literal["redrive", "discard"]
    workflows: Literal["continue", "start_over", "skip"] | None = None


_RETRY = Action("Retry", "retried", "redrive", "continue")
_DISMISS = Action("Dismiss", "dismissed", "discard")


@app.command("list")
@option_group("filters", FailureFilter)
def list_failures(
    job: OptionalJob = None,
    *,
    filters: FailureFilter,
    messages: Annotated[bool, typer.Option("--messages", help="List messages instead of runs.")] = False,
    limit: Limit = 50,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """List unresolved failures, latest first."""
    filters = replace(filters, job_option=job_of(job, filters.job_option))
    with Client(server, team=team) as client:
        if messages:
            dead_messages = list(client.items("/dead-messages", limit))
            emit(
                dead_messages, output, name="messageId", table=message_table(Clock(mode=time, now=client.now))
            )
            return
        run_filter = filters.parameters(client)
        runs = list(client.items("/dead-letters", limit, **run_filter))
        emit(runs, output, name="runId", table=failed_run_table(run_clock(client, time)))
        if client.more:
            count = client.get("/dead-letters", limit=1, **run_filter)["count"]
            note(f"showing {len(runs)} of {counted(count, 'run')}; use --limit to see more")


@app.command("summary")
def summarize_failures(
    job: OptionalJob = None,
    job_option: JobOption = None,
    owner: batch_actions.Owner = None,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """Count unresolved failures by cause. The other commands take a cause as --cause."""
    job = job_of(job, job_option)
    with Client(server, team=team) as client:
        name = job and client.get(job_path(job))["name"]
        show_summary(client, ["cause"], {"unresolved": True, "name": name, "owner": owner}, output, time)


@app.command("get")
def get_failure(
    item_id: ItemId,
    output: DetailOutput = None,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """Show a run or a message, including its output or body."""
    with Client(server, team=team) as client:
        if not item_id.startswith("run_"):
            message = client.get(f"/dead-messages/{quote(item_id, safe='')}")
            table = message_table(Clock(mode=time, now=client.now))
            emit([message], output or Format.YAML, name="messageId", table=table, single=True)
            return
        run = client.get(run_path(client.run_id(item_id)))
        if output is None:
            show_details(client, run, time)
            return
        if output in (Format.TABLE, Format.WIDE):
            run |= {"failedAt": run["finishedAt"], "attempts": len(run["attempts"])}
        emit([run], output, name="runId", table=failed_run_table(run_clock(client, time)), single=True)


@app.command("show", hidden=True)
def show(item_id: ItemId, output: Output = Format.YAML, server: Server = None, team: Team = None) -> None:
    """Same as `get -o yaml`."""
    get_failure(item_id, output, server=server, team=team)


@app.command("retry")
@option_group("filters", FailureFilter)
def retry(
    ids: Ids = None,
    *,
    filters: FailureFilter,
    start_over: Annotated[
        bool,
        typer.Option("--start-over", help="Start workflows from the beginning, repeating finished work."),
    ] = False,
    expect: Expect = None,
    yes: Yes = False,
    output: ResultOutput = None,
    server: Server = None,
) -> int:
    """Retry failed runs, or send messages again.

    A run keeps its ID and its scheduled time, and gets new attempts. A workflow continues from its failure.
    """
    action = replace(_RETRY, workflows="start_over") if start_over else _RETRY
    return _resolve(action, ids, filters, expect=expect, yes=yes, output=output, server=server)


@app.command("redrive", hidden=True)
@option_group("filters", FailureFilter)
def redrive(
    ids: Ids = None,
    *,
    filters: FailureFilter,
    expect: Expect = None,
    yes: Yes = False,
    output: ResultOutput = None,
    server: Server = None,
) -> int:
    """Same as `retry`, but a workflow starts over if it is given by ID, and is skipped otherwise."""
    action = replace(_RETRY, workflows="start_over" if ids else "skip")
    return _resolve(action, ids, filters, expect=expect, yes=yes, output=output, server=server)


@app.command("discard", hidden=True)
@app.command("dismiss")
@option_group("filters", FailureFilter)
def dismiss(
    ids: Ids = None,
    *,
    filters: FailureFilter,
    expect: Expect = None,
    yes: Yes = False,
    output: ResultOutput = None,
    server: Server = None,
) -> int:
    """Dismiss failures without a retry. The history of a run is kept; a message is deleted."""
    return _resolve(_DISMISS, ids, filters, expect=expect, yes=yes, output=output, server=server)


def _resolve(
    action: Action,
    ids: list[str] | None,
    filters: FailureFilter,
    *,
    expect: int | None,
    yes: bool,
    output: Format | None,
    server: str | None,
) -> int:
    """Apply an action to the given or matching failures, and return the exit code."""
    if ids and any(astuple(filters)):
        raise usage("IDs cannot be combined with options", "pass either IDs or options")
    messages = [item_id for item_id in ids or () if not item_id.startswith("run_")]
    if invalid := next((item_id for item_id in messages if not _MESSAGE_ID.fullmatch(item_id)), None):
        raise usage(f"{invalid!r} is not a valid run or message ID", "copy an ID from `tocsin failure list`")
    with Client(server) as client:
        if ids:
            runs = list(dict.fromkeys(client.run_id(run) for run in ids if run.startswith("run_")))
        else:
            runs = _matching_runs(client, action, filters.parameters(client), expect)
        question = (
            f"{action.verb} {counted(len(runs), 'run')}?" if runs and not ids and expect is None else None
        )
        if action.workflows == "start_over":
            is_confirmed = confirm_retry(client, runs, question, yes=yes)
        else:
            is_confirmed = question is None or confirm(question, yes=yes)
        if not is_confirmed:
            return ExitCode.NO
        result = {"runs": _send_runs(client, action, runs) if runs else 0, "messages": 0}
        if messages:
            result["messages"] = client.post(f"/dead-messages/{action.operation}", {"messageIds": messages})[
                "count"
            ]
            note(f"{action.past_tense}: {counted(result['messages'], 'message')}")
    emit_result(result, output, name="runs")
    return ExitCode.OK if result["runs"] == len(runs) else ExitCode.NO


def _matching_runs(
    client: Client, action: Action, run_filter: dict[str, Any], expect: int | None
) -> list[str]:
    """Return the IDs of the matching runs, so that later failures cannot join those that the user confirms."""
    kinds = {run["runId"]: run.get("kind") for run in client.items("/dead-letters", _MAX_RUNS, **run_filter)}
    check_count("run", len(kinds), expect)
    runs = [run for run, kind in kinds.items() if kind != "workflow" or action.workflows != "skip"]
    if skipped := len(kinds) - len(runs):
        note(
            f"skipping {counted(skipped, 'workflow')}; `tocsin failure retry` continues workflows from the failure"
        )
    elif not runs:
        note("no runs match")
    if action.workflows == "continue":
        warn_of_kept_failures(client, [run for run in runs if kinds[run] == "workflow"])
    return runs


def _send_runs(client: Client, action: Action, runs: list[str]) -> int:
    """Return the number of resolved runs. A conflict in one request is raised after the other requests."""
    fields = {"workflows": "continue"} if action.workflows == "continue" else {}  # IDs start over by default
    progress = Progress(len(runs), action.past_tense)
    count = 0
    conflicts = []
    for start in range(0, len(runs), _BATCH_SIZE):
        batch = runs[start : start + _BATCH_SIZE]
        try:
            count += client.post(f"/dead-letters/{action.operation}", {"runIds": batch, **fields})["count"]
        except Failure as failure:
            if failure.exit_code is not ExitCode.CONFLICT:
                raise
            conflicts.append(failure)
        progress.add(len(batch))
    if count or not conflicts:
        share = "" if count == len(runs) else f"{count} of "
        remainder = share and "; `tocsin failure list` shows the others"
        if share and action.workflows == "continue":
            remainder += ", and --start-over retries a workflow that cannot be continued"
        note(f"{action.past_tense}: {share}{counted(len(runs), 'run')}{remainder}")
    if conflicts:
        raise conflicts[0]
    return count
