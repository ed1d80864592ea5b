"""Colours on a terminal. `NO_COLOR` and `TERM=dumb` turn them off."""

from __future__ import annotations

import os
import sys
from enum import IntEnum


class Style(IntEnum):
    """ANSI code of a text style."""

    BOLD = 1
    DIM = 2
    RED = 31
    GREEN = 32
    YELLOW = 33
    CYAN = 36


_STATUS_STYLES = {
    **dict.fromkeys(("succeeded", "active", "completed"), Style.GREEN),
    **dict.fromkeys(("failed", "terminated", "unreachable"), Style.RED),
    **dict.fromkeys(("waiting", "paused", "retrying", "blocked", "cordoned", "draining"), Style.YELLOW),
    **dict.fromkeys(("running", "queued"), Style.CYAN),
    **dict.fromkeys(("cancelled", "skipped", "done"), Style.DIM),
}


def paint(text: str, style: Style | None) -> str:
    """Return a text for stdout in a style, or unchanged if colours are off."""
    is_enabled = sys.stdout.isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"
    return f"\x1b[{style.value}m{text}\x1b[0m" if style and text and is_enabled else text


def paint_status(text: str) -> str:
    """Return a text in the colour of the status that it begins with."""
    return paint(text, _STATUS_STYLES.get(text.partition(" ")[0].rstrip(":,;").lower()))
