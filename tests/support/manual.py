"""Code blocks, commands, anchors and links of Markdown pages."""

from __future__ import annotations

import re
import shlex
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from typer.main import get_command

from tocsin_cli.main import app

FENCE = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)


def check(line: str, root: Any = None) -> None:
    """Parse the command line without executing it. Raises the error that the command would report."""
    _, *arguments = shlex.split(line)
    command = root or get_command(app)
    context = command.make_context("tocsin", arguments)
    while hasattr(command, "resolve_command") and (left := [*context._protected_args, *context.args]):
        name, command, arguments = command.resolve_command(context, left)
        context = command.make_context(name, arguments, parent=context)


def blocks(page: Path, language: str) -> list[str]:
    return [text for name, text in FENCE.findall(page.read_text()) if name == language]


def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub makes of the page's headings."""
    headings = re.findall(r"^#+ (.*)$", FENCE.sub("", page.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


_LINK = re.compile(r"\[[^\]]*\]\(\s*<?([^)\s>]+)>?[^)]*\)")


_FENCE = re.compile(r"^(```|~~~).*?^\1", re.MULTILINE | re.DOTALL)


_CODE = re.compile(r"`[^`\n]*`")


def dead_links(text: str, directory: Path) -> list[str]:
    """Return the broken relative links of a Markdown text."""
    plain = _CODE.sub("", _FENCE.sub("", text))
    targets = [unquote(target.partition("#")[0]) for target in _LINK.findall(plain)]
    return [t for t in targets if t and not re.match(r"[a-z]+:|//", t) and not (directory / t).exists()]
