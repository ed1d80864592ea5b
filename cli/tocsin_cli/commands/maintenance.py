"""`tocsin maintenance`: pause all scheduling. Missed runs are caught up afterwards."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated

import typer

from tocsin_cli.client import Client
from tocsin_cli.options import Reason, ResultOutput, Server, command_group
from tocsin_cli.views.emit import emit_result
from tocsin_cli.views.tables import clean

app = command_group()


class Switch(StrEnum):
    """Requested maintenance mode."""

    ON = "on"
    OFF = "off"


@app.command()
def maintenance(
    switch: Annotated[
        Switch | None,
        typer.Argument(metavar="on|off", help="Default: show the current state.", show_default=False),
    ] = None,
    reason: Reason = None,
    output: ResultOutput = None,
    server: Server = None,
) -> None:
    """Pause all scheduling until turned off. Missed runs are then handled by the catch-up policy of each job."""
    with Client(server) as client:
        if switch is None:
            state = client.get("/maintenance")
        else:
            state = client.put("/maintenance", {"on": switch is Switch.ON, "reason": reason})
    if output:
        emit_result(state, output, name="on")
        return
    reason_text = f": {clean(state['reason'])}" if state["reason"] else ""
    print(f"on since {state['since']}{reason_text}" if state["on"] else "off")
    if state["on"]:
        print(f"queued or running runs: {state['active']}")
