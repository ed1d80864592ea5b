"""Plain-text tables without borders: a header in capitals and one line per row.

On a terminal, lines that would wrap are truncated with `…`; in a pipe, nothing is truncated. Control characters in
the server's data are replaced with `?`, so that a name cannot control the terminal.
"""

from __future__ import annotations

import shutil
import sys
import unicodedata
from collections.abc import Iterable, Sequence

_GUTTER = "  "
_MAX_COLUMNS = 120


def width(text: str) -> int:
    """Return the number of terminal cells that a text occupies."""
    return sum(
        0 if unicodedata.combining(char) else 2 if unicodedata.east_asian_width(char) in "WF" else 1
        for char in text
    )


def clean(text: str) -> str:
    """Return the text on one line, without control characters."""
    return "".join(char if char.isprintable() else "?" for char in text.replace("\n", " "))


def format_table(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Return the table as text, without a final newline."""
    cells = [list(header), *([clean(cell) for cell in row] for row in rows)]
    widths = [max(width(row[column]) for row in cells) for column in range(len(header))]
    lines = [
        _GUTTER.join(
            cell + " " * (wide - width(cell)) for cell, wide in zip(row, widths, strict=True)
        ).rstrip()
        for row in cells
    ]
    if sys.stdout.isatty():
        limit = min(shutil.get_terminal_size().columns, _MAX_COLUMNS)
        lines = [_cut(line, limit) for line in lines]
    return "\n".join(lines)


def _cut(line: str, limit: int) -> str:
    if width(line) <= limit:
        return line
    while width(line) >= limit:
        line = line[:-1]
    return line + "…"


def spans(partitions: Iterable[int]) -> str:
    """Return the partitions as sorted ranges, such as `0-99,512`."""
    ranges: list[list[int]] = []
    for p in sorted(partitions):
        if ranges and ranges[-1][1] == p - 1:
            ranges[-1][1] = p
        else:
            ranges.append([p, p])
    return ",".join(f"{first}-{last}" if first != last else f"{first}" for first, last in ranges)
