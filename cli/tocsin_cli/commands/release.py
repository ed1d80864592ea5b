"""`tocsin release`: list, check and activate releases of workflow code."""

from __future__ import annotations

from typing import Annotated, Any
from urllib.parse import quote

import typer

from tocsin_cli.client import Client
from tocsin_cli.commands.workflow import Modules
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import note
from tocsin_cli.options import Format, Output, Reason, ResultOutput, Server, command_group
from tocsin_cli.views.counts import counted
from tocsin_cli.views.emit import Columns, emit, emit_result, table_of

app = command_group("List, check and activate releases of workflow code.")
_MAX_NAMED_WORKFLOWS = 3
_STATES = {"current": "current", "upcoming": "not activated", "canStop": "can be stopped"}


@app.command("list")
def list_releases(output: Output = Format.TABLE, server: Server = None) -> None:
    """List releases with their workers and live workflows, and whether each can be stopped."""
    with Client(server) as client:
        _show(client.get("/releases")["items"], output)


@app.command("activate")
def activate(
    release: Annotated[str, typer.Argument(help="Name of the release, as in TOCSIN_RELEASE.")],
    reason: Reason = None,
    output: Output = Format.TABLE,
    server: Server = None,
) -> None:
    """Let new workflows begin on a release. For a rollback, activate the earlier one."""
    with Client(server, team="") as client:
        _show(
            client.post(f"/releases/{quote(release, safe='')}/activate", {"reason": reason})["items"], output
        )


@app.command("check")
def check(
    module: Modules,
    function: Annotated[
        list[str] | None,
        typer.Option(
            "--function", metavar="PATTERN", help="Only these workflows, such as 'shop.*'. Repeatable."
        ),
    ] = None,
    move_to: Annotated[
        str | None,
        typer.Option(
            "--move-to", metavar="RELEASE", help="Move those that fit to this release of the local code."
        ),
    ] = None,
    output: ResultOutput = None,
    server: Server = None,
) -> int:
    """Check all live workflows and jobs against the local code; exit code 1 if some do not fit."""
    from tocsin_cli.release_check import Check
    from tocsin_cli.workflow_code import import_modules, use_hash_seed_of_workers

    use_hash_seed_of_workers("release", "check")
    import_modules(module)
    with Client(server) as client:
        replay = Check(client, function or ["*"], move_to)
        groups = replay.run()
    for group in () if output else groups:
        names = ", ".join(_name(item) for item in group["workflows"][:_MAX_NAMED_WORKFLOWS])
        more = ", …" if group["count"] > _MAX_NAMED_WORKFLOWS else ""
        print(f"{group['count']} of {group['workflow']} ({names}{more})\n  {group['cause']}")
    misfits = [item for group in groups for item in group["workflows"]]
    jobs = sum("job" in item for item in misfits)
    summary = f"{replay.checked - len(misfits) + jobs} of {counted(replay.checked, 'live workflow')}"
    if replay.checked_jobs:
        summary += f" and {replay.checked_jobs - jobs} of {counted(replay.checked_jobs, 'job')}"
    note(f"the code fits {summary}" + (f"; {replay.moved} moved to {move_to}" if move_to else ""))
    emit_result({"checked": replay.checked, "moved": replay.moved, "misfits": groups}, output, name="checked")
    return ExitCode.NO if groups else ExitCode.OK


def _name(misfit: dict[str, Any]) -> str:
    return f"job {misfit['job']}" if "job" in misfit else str(misfit["workflowId"])


def _show(releases: list[dict[str, Any]], output: Format) -> None:
    columns: Columns = {
        "RELEASE": "name",
        "POOLS": lambda release: ",".join(release["pools"]),
        "WORKERS": "workers",
        "WORKFLOWS": "workflows",
        "STATE": _state,
    }
    emit(releases, output, name="name", table=table_of(columns))
    for release in releases if output in (Format.TABLE, Format.WIDE) else ():
        for need in release.get("neededFor", ()):
            note(f"{release['name']} is needed for {need}")


def _state(release: dict[str, Any]) -> str:
    state = next((text for field, text in _STATES.items() if release[field]), "still needed")
    return state if release["workers"] else f"{state}, but has no worker"
