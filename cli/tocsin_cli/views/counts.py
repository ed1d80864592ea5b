"""Counts with their nouns."""

from __future__ import annotations


def counted(count: int, noun: str, plural: str = "") -> str:
    """Return a count with its noun, such as `1 job` or `2 jobs`."""
    return f"1 {noun}" if count == 1 else f"{count} {plural or noun + 's'}"
