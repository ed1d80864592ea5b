"""Escape sequences of terminals (ECMA-48) in the output of programs and targets. Pure."""

from __future__ import annotations

import re

# A control sequence such as a colour, a command such as a window's title, or a short escape.
_SEQUENCE = re.compile(r"\x1b(?:\[[0-?]*+[ -/]*+[@-~]|\][^\x07\x1b\n]*+(?:\x07|\x1b\\)|[ -/]*+[0-Z\\^-~])")


def without_escapes(text: str) -> str:
    """Return the text without escape sequences. Other control characters stay."""
    return _SEQUENCE.sub("", text)
