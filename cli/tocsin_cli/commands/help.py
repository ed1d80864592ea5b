"""`tocsin help TOPIC`: help of commands, and pages of the manual."""

from __future__ import annotations

import re
from typing import Annotated, Any

import typer

from tocsin_cli import manual
from tocsin_cli.exits import table
from tocsin_cli.failures import note, usage
from tocsin_cli.options import command_group

app = command_group()
_FURTHER_PAGES = 4


@app.command()
def topic(
    context: typer.Context,
    words: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[TOPIC]...",
            help="A command such as `job create`, a page such as `production`, a word such as `retries`, "
            "an alert such as `TocsinQueueOld`, or exit-codes.",
        ),
    ] = None,
) -> None:
    """Show the help of a command, a page of the manual, the steps for an alert, or the exit codes."""
    name = " ".join(words or ())
    if name == "exit-codes":
        print(table())
        return
    if page := manual.page(name):
        print(page.read_text(encoding="utf-8"), end="")
        return
    if help_text := _command_help(context.find_root(), words or []):
        print(help_text)
        return
    pages = manual.pages()
    runbooks = pages["troubleshooting"].read_text(encoding="utf-8")
    if section := re.search(rf"^### {re.escape(name)}\n.*?(?=^##|\Z)", runbooks, re.MULTILINE | re.DOTALL):
        print(section[0].rstrip())
        return
    if not (matches := manual.search(name)):
        raise usage(
            f"unknown topic {name!r}",
            f"use a command, exit-codes, the name of an alert, or one of: {', '.join(pages)}",
        )
    print(matches[0].read_text(encoding="utf-8"), end="")
    if further_pages := [f"{path.parent.name}/{path.stem}" for path in matches[1 : 1 + _FURTHER_PAGES]]:
        note(f"\nmore pages for `tocsin help`: {', '.join(further_pages)}")


def _command_help(context: Any, words: list[str]) -> str:
    """Return the help of the command that the words name; empty if there is no such command."""
    for word in words:
        group = context.command
        if (command := group.get_command(context, word) if hasattr(group, "commands") else None) is None:
            return ""
        context = command.context_class(command, info_name=word, parent=context)
    return str(context.get_help())
