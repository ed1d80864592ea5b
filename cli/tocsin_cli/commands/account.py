"""`tocsin login` and `tocsin logout`."""

from __future__ import annotations

import sys
from typing import Annotated

import typer

from tocsin.client import profile
from tocsin_cli.client import Client
from tocsin_cli.commands.profile import remove_profile
from tocsin_cli.failures import note, usage
from tocsin_cli.options import Server, command_group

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
    with Client(server or (existing.server if existing else None), token=token.strip(), team="") as client:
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
