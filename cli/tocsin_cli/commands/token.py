"""`tocsin token`: create, list and revoke API tokens."""

from __future__ import annotations

import re
from typing import Annotated
from urllib.parse import quote

import typer

from tocsin_cli.client import Client
from tocsin_cli.failures import note
from tocsin_cli.options import (
    Format,
    Output,
    ResultOutput,
    Server,
    Team,
    Time,
    TimeMode,
    command_group,
    seconds_of,
)
from tocsin_cli.views.emit import Columns, emit, emit_result, table_of
from tocsin_cli.views.times import Clock

app = command_group("Create, list and revoke API tokens.")


@app.command("create")
def create(
    name: Annotated[
        str, typer.Argument(metavar="NAME", help="Person or program that will use the token, such as ci.")
    ],
    role: Annotated[str, typer.Option("--role", help="Role: viewer, editor or admin.")] = "viewer",
    lasts: Annotated[
        str, typer.Option("--lasts", metavar="DURATION", help="Lifetime, such as 720h.")
    ] = "8760h",
    here: Annotated[
        bool,
        typer.Option(
            "--here", help="Create the token directly in TOCSIN_DATABASE_URL; needed for the first token."
        ),
    ] = False,
    team: Annotated[
        str | None,
        typer.Option("--team", help="Team of the token; for operators and with --here. Default: your own."),
    ] = None,
    all_teams: Annotated[
        bool,
        typer.Option("--all-teams", help="Let a viewer or editor of the operators' team read all teams."),
    ] = False,
    output: ResultOutput = None,
    server: Server = None,
) -> None:
    """Create a token and print it. Its text cannot be displayed again."""
    seconds = seconds_of(lasts, "--lasts")
    if here:
        text = _create_in_database(name, role, seconds or 0.0, team or "default", all_teams=all_teams)
        created = {"name": name, "role": role, "token": text}
    else:
        with Client(server) as client:
            body = {"name": name, "role": role, "lastsSec": seconds, **({"team": team} if team else {})}
            created = client.post("/tokens", body | ({"allTeams": True} if all_teams else {}))
    emit_result(created, output or Format.NAME, name="token")
    note("the token is shown only once; store it with `tocsin login`")


def _create_in_database(name: str, role: str, seconds: float, team: str, *, all_teams: bool) -> str:
    from datetime import timedelta

    from tocsin.model.access import TEAM_PATTERN, Role
    from tocsin.store.access import tokens
    from tocsin.store.shards import transactions
    from tocsin_cli.failures import usage
    from tocsin_cli.services import check_databases, settings_or_fail

    if not re.fullmatch(TEAM_PATTERN, team):
        raise usage(f"{team!r} is not a valid team name", "use letters, digits, `.`, `_` and `-`")
    if role not in set(Role):
        raise usage(f"unknown role {role!r}", "use viewer, editor or admin")
    settings = settings_or_fail()
    if all_teams and team != settings.operators:
        raise usage(
            f"only tokens of team {settings.operators} can read all teams", "leave out --all-teams or --team"
        )
    check_databases(settings)
    lifetime = timedelta(seconds=seconds)
    text = transactions.run(
        settings.shards.shards[0],
        lambda conn: tokens.create_locally(conn, team, name, Role(role), lasts=lifetime, all_teams=all_teams),
    )
    return str(text)


@app.command("list")
def list_tokens(
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    team: Team = None,
    server: Server = None,
) -> None:
    """List the team's tokens, without their texts."""
    with Client(server, team=team) as client:
        tokens = list(client.items("/tokens", 100_000))
        clock = Clock(mode=time, now=client.now)
    columns: Columns = {
        "TOKEN": "tokenId",
        "NAME": "name",
        "ROLE": "role",
        "CREATED BY": "createdBy",
        "EXPIRES": clock.column("expiresAt"),
        "LAST USED": clock.column("lastUsedAt"),
        "REVOKED": clock.column("revokedAt"),
    }
    emit(tokens, output, name="tokenId", table=table_of(columns))


@app.command("revoke")
def revoke(
    token: Annotated[str, typer.Argument(metavar="TOKEN", help="Token ID from `tocsin token list`.")],
    output: ResultOutput = None,
    server: Server = None,
) -> None:
    """Revoke a token. It stops working within seconds."""
    with Client(server) as client:
        client.delete(f"/tokens/{quote(token, safe='')}")
    note(f"revoked {token}")
    emit_result({"tokenId": token}, output, name="tokenId")
