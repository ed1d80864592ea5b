"""Input and output of a terminal: confirmation prompts, progress reports, and the log lines of a run.

Prompts are shown only if stdin and stdout are both terminals.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from tocsin.model.escapes import without_escapes
from tocsin_cli.failures import note, usage
from tocsin_cli.options import Format
from tocsin_cli.views.tables import clean

if TYPE_CHECKING:
    from tocsin.client.results import LogLine

_MIN_LOGGED = 1000  # items, from which progress is reported without a terminal
_WIDTH = 30  # characters


def interactive() -> bool:
    """Return whether a user can read the output and type an answer."""
    return sys.stdin.isatty() and sys.stdout.isatty()


def confirm(question: str, *, yes: bool, output: Format = Format.TABLE, refusal: str = "") -> bool:
    """Ask for confirmation. Without `--yes` and without a terminal, raises a usage error with the text `refusal`."""
    if yes:
        return True
    if not interactive() or output in {Format.JSON, Format.JSONL, Format.YAML}:
        raise usage(refusal or f'nothing was changed: "{question}" needs confirmation', "add --yes")
    print(f"{question} [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline().strip().lower() in {"y", "yes"}:
        return True
    note("nothing was changed")
    return False


def note_break(previous: LogLine | None, line: LogLine) -> None:
    """Report on stderr that another attempt begins with this line, or that lines before it were not kept."""
    if previous and line.attempt != previous.attempt:
        note(f"[attempt {line.attempt}]")
    elif previous and line.line > previous.line + 1:
        note(f"[… {line.line - previous.line - 1:,} lines left out …]")


def write(line: LogLine, *, timestamps: bool) -> None:
    """Print a line on the stream that the run wrote it to."""
    stream = sys.stderr if line.stream in ("stderr", "tocsin") else sys.stdout
    text = line.text
    if stream.isatty():  # a terminal would obey the escape sequences of a target
        text = "\t".join(map(clean, without_escapes(text).removesuffix("\r").split("\t")))
    print(f"{line.time or '-'} {text}" if timestamps else text, file=stream, flush=True)


class Progress:
    """Progress of `total` items on stderr; call `add` after each part.

    A terminal shows a bar, other outputs a line per 10 % of large batches.
    """

    def __init__(self, total: int, verb: str, *, min_logged: int = _MIN_LOGGED) -> None:
        """`verb` describes processed items, such as `paused`."""
        self._total = total
        self._verb = verb
        self.count = self._reported_tenth = 0
        self._has_bar = sys.stderr.isatty() and total > 1
        self._is_logged = total >= max(min_logged, 2)
        self._is_line_open = False

    def add(self, count: int) -> None:
        """Add processed items."""
        self.count += count
        text = f"{self.count} of {self._total} {self._verb}"
        if self._has_bar:
            full = min(_WIDTH * self.count // self._total, _WIDTH)
            print(f"\r{'█' * full}{'░' * (_WIDTH - full)} {text}", end="", file=sys.stderr, flush=True)
            self._is_line_open = True
            if self.count >= self._total:
                self.close()
        elif self._is_logged and (tenth := self.count * 10 // self._total) > self._reported_tenth:
            self._reported_tenth = tenth
            note(text)

    def close(self) -> None:
        """End the line of the bar, also if fewer items than expected were processed."""
        if self._is_line_open:
            note("")
        self._has_bar = self._is_logged = self._is_line_open = False


# The command line finds the other warnings about a job in its file.
_SERVER_WARNINGS = (
    "shifted_into_past", "shifted_day_repeats", "shifted_day_lost", "runs_continue", "runs_held",
    "time_passed_in_pause", "channel_in_use",
)  # fmt: skip


def warn_about_runs(response: Mapping[str, Any] | None, *, is_of_runs: bool = False) -> None:
    """Print the warnings that only the server can find. For a request about runs, these are all of them."""
    for warning in (response or {}).get("warnings") or ():
        if is_of_runs or warning["code"] in _SERVER_WARNINGS:
            print_warning(warning)


def print_warning(warning: Mapping[str, Any]) -> None:
    """Print a warning of the API."""
    note(f"warning: {warning['detail']}; {warning['fix']}")
