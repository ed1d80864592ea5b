"""Canonical form of numbers that are stored and compared as text."""

from __future__ import annotations

import re


def ascii_digits(text: str) -> str:
    """Replace the digits of other scripts, such as the full-width ones of a Japanese keyboard."""
    return text if text.isascii() else re.sub(r"\d", lambda digit: str(int(digit[0])), text)
