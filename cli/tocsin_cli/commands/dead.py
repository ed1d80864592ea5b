"""`tocsin dead`: permanently failed runs, and messages that no worker could decode."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import astuple, dataclass
from typing import Annotated, Any
from urllib.parse import quote

import typer

from tocsin_cli.batch_actions import Expect
from tocsin_cli.client import Client, run_path
from tocsin_cli.failures import note, usage
from tocsin_cli.options import (
    Format,
    Limit,
    Output,
    Server,
    Team,
    Time,
    TimeMode,
    Yes,
    command_group,
    option_group,
    start_of,
)
from tocsin_cli.retries import confirm_retry
from tocsin_cli.terminal import confirm
from tocsin_cli.views.emit import emit
from tocsin_cli.views.runs import failed_run_table, message_table
from tocsin_cli.views.times import Clock

app = command_group(
    "List, redrive and discard permanently failed runs, and messages that no worker could decode."
)
_MESSAGE_ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.I)
_PAST_TENSE = {"redrive": "redriven:", "discard": "discarded:"}
Ids = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[RUN]...", help="IDs of runs or messages; default: selected by options.", show_default=False
    ),
]


@dataclass(frozen=True)
class DeadRunFilter:
    """Options that select permanently failed runs."""

    job: Annotated[str | None, typer.Option("--job", metavar="JOB", help="Runs of this job.")] = None
    owner: Annotated[str | None, typer.Option("--owner", help="Runs of jobs with this owner.")] = None
    reason: Annotated[
        str | None,
        typer.Option("--reason", help="Runs with these reasons, separated by commas: timeout,http_status."),
    ] = None
    since: Annotated[
        str | None,
        typer.Option("--since", metavar="DURATION", help="Runs that failed within this time, such as 2h."),
    ] = None

    def parameters(self, client: Client) -> dict[str, Any]:
        """Return the options as query parameters of the API."""
        values = {
            "job": self.job,
            "owner": self.owner,
            "reason": self.reason,
            "from": start_of(self.since, client.now),
        }
        return {name: value for name, value in values.items() if value}


@app.command("list")
@option_group("filters", DeadRunFilter)
def list_dead(
    *,
    filters: DeadRunFilter,
    messages: Annotated[bool, typer.Option("--messages", help="List messages instead of runs.")] = False,
    limit: Limit = 50,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """List permanently failed runs, latest failure first."""
    with Client(server, team=team) as client:
        if messages:
            dead_messages = list(client.items("/dead-messages", limit))
            emit(
                dead_messages, output, name="messageId", table=message_table(Clock(mode=time, now=client.now))
            )
            return
        run_filter = filters.parameters(client)
        runs = list(client.items("/dead-letters", limit, **run_filter))
        emit(runs, output, name="runId", table=failed_run_table(Clock(mode=time, now=client.now)))
        if client.more:
            count = client.get("/dead-letters", limit=1, **run_filter)["count"]
            note(f"showing {len(runs)} of {count} runs; use --limit to see more")


@app.command("show")
def show(
    item_id: Annotated[str, typer.Argument(metavar="ID", help="ID of a run or of a message.")],
    output: Output = Format.YAML,
    server: Server = None,
    team: Team = None,
) -> None:
    """Show a run or a message, including its output or body."""
    with Client(server, team=team) as client:
        if item_id.startswith("run_"):
            run = client.get(run_path(item_id))
            table = failed_run_table(Clock(mode=TimeMode.RELATIVE, now=client.now))
            row = {**run, "failedAt": run["finishedAt"], "attempts": len(run["attempts"])}
            emit(
                [row if output in (Format.TABLE, Format.WIDE) else run],
                output,
                name="runId",
                table=table,
                single=True,
            )
            return
        message = client.get(f"/dead-messages/{quote(item_id, safe='')}")
        table = message_table(Clock(mode=TimeMode.RELATIVE, now=client.now))
        emit([message], output, name="messageId", table=table, single=True)


def _add_action(action: str, description: str) -> None:
    @app.command(action, help=description)
    @option_group("filters", DeadRunFilter)
    def command(
        ids: Ids = None,
        *,
        filters: DeadRunFilter,
        expect: Expect = None,
        yes: Yes = False,
        server: Server = None,
    ) -> int:
        if ids and any(astuple(filters)):
            raise usage("IDs cannot be combined with options", "pass either IDs or options")
        with Client(server) as client:
            if ids:
                return _apply_to_ids(client, action, ids, yes)
            return _apply_to_matches(client, action, filters.parameters(client), expect, yes)


_add_action(
    "redrive",
    "Repeat failed runs, or send messages again. Runs keep their scheduled times and get new attempts.",
)
_add_action("discard", "Remove runs from the dead letters; their history is kept. Messages are deleted.")


def _apply_to_matches(
    client: Client, action: str, run_filter: dict[str, Any], expect: int | None, yes: bool
) -> int:
    question = None
    if expect is None:
        expect = client.get("/dead-letters", limit=1, **run_filter)["count"]
        if not expect:
            note("no runs match")
            return 0
        question = f"{action.capitalize()} {_runs(expect)}?"
    runs = (run["runId"] for run in client.items("/dead-letters", expect, **run_filter))
    if not _confirm(client, action, runs, question, yes):
        return 1
    if "reason" in run_filter:
        run_filter["reason"] = run_filter["reason"].split(",")
    count = client.post(f"/dead-letters/{action}", {"filter": run_filter, "expect": expect})["count"]
    note(f"{_PAST_TENSE[action]} {_runs(count)}")
    return 0


def _apply_to_ids(client: Client, action: str, ids: list[str], yes: bool) -> int:
    runs = [item_id for item_id in ids if item_id.startswith("run_")]
    messages = [item_id for item_id in ids if not item_id.startswith("run_")]
    if invalid := next((item_id for item_id in messages if not _MESSAGE_ID.fullmatch(item_id)), None):
        raise usage(f"{invalid!r} is not a valid run or message ID", "copy an ID from `tocsin dead list`")
    if not _confirm(client, action, runs, None, yes):
        return 1
    if runs:
        count = client.post(f"/dead-letters/{action}", {"runIds": runs})["count"]
        note(f"{_PAST_TENSE[action]} {_runs(count)}")
    if messages:
        count = client.post(f"/dead-messages/{action}", {"messageIds": messages})["count"]
        note(f"{_PAST_TENSE[action]} {count} message{'' if count == 1 else 's'}")
    return 0


def _confirm(client: Client, action: str, runs: Iterable[str], question: str | None, yes: bool) -> bool:
    if action == "redrive":
        return confirm_retry(client, runs, question, yes=yes)
    return question is None or confirm(question, yes=yes)


def _runs(count: int) -> str:
    return "1 run" if count == 1 else f"{count} runs"
