"""`tocsin team`: the caller's role, and the quotas and audit log of the team."""

from __future__ import annotations

import json
import re
from typing import Annotated

import typer

from tocsin_cli.client import Client
from tocsin_cli.failures import note
from tocsin_cli.options import Format, Limit, Output, Server, Team, Time, TimeMode, command_group
from tocsin_cli.views.counts import counted
from tocsin_cli.views.emit import Columns, Item, emit, table_of
from tocsin_cli.views.tables import shown_run_id
from tocsin_cli.views.times import Clock

app = command_group("Show your role, the team's quotas and its audit log.")


@app.command()
def whoami(output: Output = Format.TABLE, server: Server = None) -> None:
    """Show your name, team and role on the server."""
    with Client(server) as client:
        principal = client.get("/whoami")
    columns: Columns = {"NAME": "name", "TEAM": "namespace", "ROLE": "role"}
    columns["OPERATOR"] = lambda item: str(item["operator"]).lower()
    emit([principal], output, name="name", table=table_of(columns), single=True)


@app.command()
def quota(output: Output = Format.TABLE, server: Server = None) -> None:
    """Show the quotas and usage of your team, and the contact for higher limits."""
    with Client(server) as client:
        quotas = client.get("/quota")
    table = table_of(
        {
            "QUOTA": "name",
            "LIMIT": lambda item: "no limit" if item["limit"] is None else item["limit"],
            "USED": "used",
        }
    )
    emit(quotas["items"], output, name="name", table=table)
    note(f"contact for higher limits: {quotas['contact']}")


@app.command()
def audit(
    actor: Annotated[str | None, typer.Option("--actor", help="Changes made by this token or user.")] = None,
    operation: Annotated[
        str | None, typer.Option("--operation", help="Changes of this operation, such as pauseJob.")
    ] = None,
    target: Annotated[
        str | None,
        typer.Option("--target", metavar="PATH", help="Changes of this resource, such as /jobs/name:x."),
    ] = None,
    limit: Limit = 50,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """List changes by the team, newest first; `-o jsonl` exports them."""
    with Client(server, team=team) as client:
        entries = list(client.items("/audit-events", limit, actor=actor, operation=operation, target=target))
    columns: Columns = {
        "TIME": Clock(mode=time, now=client.now).column("at"),
        "ACTOR": "actor",
        "ACTION": _action,
        "REASON": "reason",
        "OPERATION": "operation",
        "TARGET": "target",
        "CHANGE": lambda entry: entry["change"] and json.dumps(entry["change"], ensure_ascii=False),
    }
    emit(entries, output, name="requestId", table=table_of(columns, wide=("OPERATION", "TARGET", "CHANGE")))
    if client.more:
        note(f"showing {counted(limit, 'entry', 'entries')}; use --limit to see more")


def _action(entry: Item) -> str:
    """Return an operation and its target in words: `pause job first` for pauseJob on /jobs/name:first/pause."""
    operation = re.sub("[A-Z]", lambda match: f" {match[0].lower()}", entry["operation"])
    target = re.match(
        r"/(?:jobs|runs|workflows|backfills|secrets|tokens|workers)/(?:name:)?([^/]+)", entry["target"]
    )
    return f"{operation} {shown_run_id(target[1])}" if target else operation
