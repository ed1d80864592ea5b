"""Input and output of a terminal: confirmation prompts, progress reports, and the log lines of a run.

Prompts are shown only if stdin and stdout are both terminals.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from tocsin_cli.failures import note, usage
from tocsin_cli.options import Format

if TYPE_CHECKING:
    from tocsin.client.results import LogLine

_MIN_LOGGED = 1000  # items, from which progress is reported without a terminal
_WIDTH = 30  # characters


def interactive() -> bool:
    """Return whether a user can read the output and type an answer."""
    return sys.stdin.isatty() and sys.stdout.isatty()


def confirm(question: str, *, yes: bool, output: Format = Format.TABLE) -> bool:
    """Ask for confirmation. Without `--yes` and without a terminal, raises a usage error that names the flag."""
    if yes:
        return True
    if not interactive() or output in {Format.JSON, Format.JSONL, Format.YAML}:
        raise usage(f"{question} This needs a confirmation, but there is no terminal", "add --yes")
    print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip().lower() in {"y", "yes"}:
        return True
    note("nothing was changed")
    return False


def write(line: LogLine, *, timestamps: bool) -> None:
    """Print a line on the stream that the run wrote it to."""
    stream = sys.stderr if line.stream in ("stderr", "tocsin") else sys.stdout
    print(f"{line.time or '-'} {line.text}" if timestamps else line.text, file=stream, flush=True)


class Progress:
    """Progress of `total` items on stderr; call `add` after each part.

    A terminal shows a bar, other outputs a line per 10 % of large batches.
    """

    def __init__(self, total: int, verb: str) -> None:
        """`done` describes processed items, such as `paused`."""
        self._total, self._done = total, verb
        self._count = self._reported_tenth = 0
        self._bar = sys.stderr.isatty() and total > 1

    def add(self, count: int) -> None:
        """Add processed items."""
        self._count += count
        if self._bar:
            full = _WIDTH * self._count // self._total
            end = "\n" if self._count >= self._total else ""
            bar = "█" * full + "░" * (_WIDTH - full)
            print(
                f"\r{bar} {self._count} of {self._total} {self._done}", end=end, file=sys.stderr, flush=True
            )
        elif self._total >= _MIN_LOGGED and (tenth := self._count * 10 // self._total) > self._reported_tenth:
            self._reported_tenth = tenth
            note(f"{self._count} of {self._total} {self._done}")


def warn_of_lost_runs(response: Mapping[str, Any] | None) -> None:
    """Print the warnings that only the server can find, because they depend on the runs of a job."""
    for warning in (response or {}).get("warnings", ()):
        if warning["code"] == "shifted_into_past":
            note(f"warning: {warning['detail']}; {warning['fix']}")
