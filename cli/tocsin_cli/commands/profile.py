"""`tocsin profile`: list, select and remove the servers stored by `tocsin login`."""

from __future__ import annotations

import os
from typing import Annotated

import typer

from tocsin.client import profile
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, note
from tocsin_cli.options import Format, Output, command_group
from tocsin_cli.views.emit import emit

app = command_group(
    "List, select and remove stored servers. `tocsin --profile NAME …` uses one for a single command."
)
Name = Annotated[str, typer.Argument(metavar="NAME", help="Name of the profile.")]


@app.command("list")
def list_profiles(output: Output = Format.TABLE) -> None:
    """List the stored servers, without their tokens."""
    profiles = profile.load_all()
    items = [
        {"name": name, "server": entry.server, "present": name == profiles.current}
        for name, entry in sorted(profiles.known.items())
    ]
    rows = [[str(item["name"]), str(item["server"]), "yes" if item["present"] else ""] for item in items]
    emit(items, output, name="name", table=lambda _items, _wide: (["NAME", "SERVER", "ACTIVE"], rows))


@app.command("use")
def use(name: Name) -> None:
    """Select the active server."""
    profiles = profile.load_all()
    if name not in profiles.known:
        raise _unknown(name)
    profiles.current = name
    profile.save(profiles)
    note(f"active server: {profiles.known[name].server}")
    if override := os.environ.get("TOCSIN_API_URL"):
        note(f"TOCSIN_API_URL is set to {override} and takes precedence; unset it to use this profile")


@app.command("remove")
def remove(name: Name) -> None:
    """Remove a stored server and its token."""
    if not (server := remove_profile(name)):
        raise _unknown(name)
    note(f"removed {server}")


def remove_profile(name: str | None) -> str:
    """Remove a profile, by default the active one. Returns its server, or an empty string if there is none."""
    profiles = profile.load_all()
    removed = profiles.known.pop(name or profiles.current, None)
    if removed is None:
        return ""
    if profiles.current not in profiles.known:
        profiles.current = profile.FIRST  # never activate another profile implicitly
    if profiles.known:
        profile.save(profiles)
    else:
        profile.place().unlink()
    return removed.server


def _unknown(name: str) -> Failure:
    return Failure(
        f"profile {name!r} not found",
        exit_code=ExitCode.NOT_FOUND,
        code="not_found",
        fix=f"list the profiles with `tocsin profile list`, or create it with `tocsin login --profile {name}`",
    )
