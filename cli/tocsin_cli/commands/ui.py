"""`tocsin ui`: open the web console."""

from __future__ import annotations

from typing import Annotated

import typer

from tocsin_cli import completion
from tocsin_cli.client import Client, job_path
from tocsin_cli.options import Server, command_group
from tocsin_cli.terminal import interactive

app = command_group()


@app.command()
def ui(
    target: Annotated[
        str | None,
        typer.Argument(
            metavar="[JOB|RUN]",
            help="Job or run to show; default: the front page.",
            autocompletion=completion.job_names,
        ),
    ] = None,
    server: Server = None,
) -> None:
    """Print the address of the web console, and open it in a browser when run in a terminal."""
    import webbrowser

    from tocsin.ids import parse_run_id

    with Client(server) as client:
        if target is None:
            link = client.link()
        elif key := parse_run_id(client.run_id(target)):
            link = client.link(f"runs/{key}")
        else:
            link = client.link(f"jobs/{client.get(job_path(target))['jobId']}")
    print(link, flush=True)
    if interactive():
        webbrowser.open(link)
