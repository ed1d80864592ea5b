"""Plain-text tables without borders: a header in capitals and one line per row.

On a terminal, run IDs are short, and a table that is too wide loses secondary columns and the ends of long texts. In
a pipe and with `-o wide`, all values are complete. Control characters in the server's data are replaced with `?`, so
that a name cannot control the terminal.
"""

from __future__ import annotations

import re
import shutil
import sys
import unicodedata
from bisect import bisect_right
from collections.abc import Iterable, Sequence

from tocsin_cli.views.colors import Style, paint, paint_status

Column = list[str]  # the heading, then the cells
_GUTTER = "  "
_READABLE_WIDTH = 32
_MIN_WIDTH = 12
_UUID_WIDTH = 36
_ID_COLUMNS = frozenset({"RUN", "NAME", "ID", "WORKFLOW", "BACKFILL", "MESSAGE", "WORKER", "CAUSE"})
_STATUS_COLUMNS = frozenset({"STATUS", "STATE", "LAST"})
# In the order of removal.
_SECONDARY_COLUMNS = ("ORIGIN", "LATE", "OWNER", "ATTEMPT", "ATTEMPTS", "DURATION", "FUNCTION")
_RELATIVE_TIME = re.compile(r"\b(in \d+[dhms]|\d+[dhms] ago|now) \([^()]*\)$")


def width(text: str) -> int:
    """Return the number of terminal cells that a text occupies."""
    if text.isascii():
        return len(text)
    return sum(
        0 if unicodedata.combining(char) else 2 if unicodedata.east_asian_width(char) in "WF" else 1
        for char in text
    )


def clean(text: str) -> str:
    """Return the text on one line, without control characters."""
    return "".join(char if char.isprintable() else "?" for char in text.replace("\n", " "))


def format_table(
    header: Sequence[str], rows: Sequence[Sequence[str]], *, fit: bool = True, indent: int = 0
) -> str:
    """Return the table as text, without a final newline. `fit` adapts it to a terminal, less `indent` cells."""
    columns = [[heading, *(clean(row[index]) for row in rows)] for index, heading in enumerate(header)]
    if fit and sys.stdout.isatty():
        columns = [[shown_run_id(cell) for cell in column] for column in columns]
        _fit(columns, shutil.get_terminal_size().columns - indent)
    return "\n".join(_GUTTER.join(cells).rstrip() for cells in zip(*map(_padded, columns), strict=True))


def shown_run_id(text: str) -> str:
    """Return the short form of a run ID if stdout is a terminal; other texts are unchanged."""
    if not text.startswith("run_") or not sys.stdout.isatty():
        return text
    from tocsin.ids import parse_run_id
    from tocsin.short_run_ids import short_run_id

    key = parse_run_id(text)
    return short_run_id(key) if key else text


def _padded(column: Column) -> list[str]:
    heading, *cells = column
    painted = map(paint_status, cells) if heading in _STATUS_COLUMNS else cells
    size = _column_width(column)
    return [
        shown + " " * (size - width(cell))
        for shown, cell in zip([paint(heading, Style.BOLD), *painted], column, strict=True)
    ]


def _column_width(column: Column) -> int:
    return max(map(width, column))


def _fit(columns: list[Column], limit: int) -> None:
    """Narrow the columns until they fit, giving up the least useful content first."""

    def excess(max_width: int) -> int:
        """Return by how much the table is too wide if texts are cut to `max_width`."""
        widths = (min(_column_width(column), _kept_width(column, max_width, limit)) for column in columns)
        return sum(widths) + len(_GUTTER) * (len(columns) - 1) - limit

    for heading in _SECONDARY_COLUMNS:
        if excess(_READABLE_WIDTH) > 0:
            columns[1:] = [column for column in columns[1:] if column[0] != heading]
    for column in reversed(columns):
        if excess(_READABLE_WIDTH) > 0:
            column[:] = [_RELATIVE_TIME.sub(r"\1", cell) for cell in column]
    while excess(_MIN_WIDTH) > 0 and len(columns) > 1:
        columns.pop()
    fitting = bisect_right(range(_MIN_WIDTH, limit), 0, key=excess)
    max_width = _MIN_WIDTH + max(fitting - 1, 0)
    for column in columns:
        column[:] = [_cut(cell, _kept_width(column, max_width, limit)) for cell in column]


def _kept_width(column: Column, max_width: int, limit: int) -> int:
    """Return the width at which a column is cut. Commands need whole identifiers, so these may take half a line."""
    return max(max_width, limit // 2, _UUID_WIDTH) if column[0] in _ID_COLUMNS else max_width


def _cut(line: str, limit: int) -> str:
    if width(line) <= limit:
        return line
    line = line[: 2 * limit]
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
