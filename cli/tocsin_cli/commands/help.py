"""`tocsin help TOPIC`: pages of the manual, read in a terminal."""

from __future__ import annotations

import re
from typing import Annotated

import typer

from tocsin_cli.exits import table
from tocsin_cli.failures import usage
from tocsin_cli.options import command_group
from tocsin_cli.packaged import packaged

app = command_group()


@app.command()
def topic(
    name: Annotated[
        str,
        typer.Argument(
            metavar="TOPIC",
            help="exit-codes, a page such as `production`, or an alert such as `TocsinQueueOld`.",
        ),
    ] = "exit-codes",
) -> None:
    """Show a page of the manual, the steps for an alert, or the exit codes."""
    if name == "exit-codes":
        print(table())
        return
    pages = {path.stem: path for path in sorted(packaged("docs").glob("*.md"))}
    if name in pages:
        print(pages[name].read_text(encoding="utf-8"), end="")
        return
    runbooks = pages["troubleshooting"].read_text(encoding="utf-8")
    section = re.search(rf"^### {re.escape(name)}\n.*?(?=^##|\Z)", runbooks, re.MULTILINE | re.DOTALL)
    if section is None:
        raise usage(
            f"unknown topic {name!r}",
            f"use exit-codes, the name of an alert, or one of: {', '.join(pages)}; "
            "`tocsin COMMAND --help` describes a command",
        )
    print(section[0].rstrip())
