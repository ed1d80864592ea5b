"""Commands about the login and the team: `login`, `logout`, `whoami`, `quota` and `audit`."""

from __future__ import annotations

import json
import sys
from typing import Annotated

import typer

from tocsin.client import profile
from tocsin_cli.client import Client
from tocsin_cli.commands.profile import remove_profile
from tocsin_cli.failures import note, usage
from tocsin_cli.options import Format, Limit, Output, Server, Team, Time, TimeMode, command_group
from tocsin_cli.views.emit import Columns, emit, table_of
from tocsin_cli.views.times import Clock

app = command_group()


@app.command()
def login(
    server: Server = None,
    name: Annotated[
        str | None,
        typer.Option(
            "--profile", metavar="NAME", help="Name for this server; it becomes the active profile."
        ),
    ] = None,
) -> None:
    """Store a server and its token, read from a prompt or stdin. `tocsin logout` removes them."""
    interactive = sys.stdin.isatty()
    token = typer.prompt("Token", hide_input=True, err=True) if interactive else sys.stdin.readline()
    if not token.strip():
        raise usage("no token given", "enter the text that `tocsin token create` printed")
    profiles = profile.load_all()
    existing = profiles.known.get(name or profiles.current)
    if name is None and server and existing and existing.server != server.rstrip("/"):
        raise usage(
            f"the profile {profiles.current!r} belongs to {existing.server}",
            f"add --profile NAME for {server}, or --profile {profiles.current} to overwrite it",
        )
    with Client(server or (existing.server if existing else None), token=token.strip()) as client:
        principal = client.get("/whoami")
        name = name or profiles.current
        profiles.known[name] = profile.Profile(client.url, token.strip())
    profiles.current = name
    file = profile.save(profiles)
    role = f"{principal['role']} in {principal['namespace']}"
    note(f"logged in to {client.url} as {principal['name']}, {role}; stored in {file}")


@app.command()
def logout() -> None:
    """Remove the active server and its token from this machine. The token itself stays valid."""
    server = remove_profile(None)
    note(f"logged out of {server}" if server else "not logged in")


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
        "TIME": Clock(mode=time, now=client.now).column("at"), "ACTOR": "actor", "OPERATION": "operation",
        "TARGET": "target", "REASON": "reason",
        "CHANGE": lambda entry: json.dumps(entry["change"], ensure_ascii=False)[:80],
    }  # fmt: skip
    emit(entries, output, name="requestId", table=table_of(columns))
    if client.more:
        note(f"showing {limit} entries; use --limit to see more")
