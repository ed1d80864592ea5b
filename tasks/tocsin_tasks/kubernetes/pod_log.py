"""Log and output of a pod, read by polling.

`sinceTime` has whole seconds, so each read repeats the lines of the last second; they are recognized and dropped. A
worker that adopts a Job reads from the beginning, for the run's output, and stores only the new lines.
Of a container that prints more than one read takes, only the last lines are read from then on.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime

from tocsin import clock
from tocsin.store.attempts.records import Claimed
from tocsin.store.runs.logs import Line
from tocsin.store.runs.output import HeadTail, Output
from tocsin_tasks.execution.live_log import LEFT_OUT, BoundedLog
from tocsin_tasks.execution.programs import CONTENT_TYPE

READ_BYTES = 1_048_576  # of one response, in addition to the output limit
TAIL_LINES = (2000, 50, 1)  # tried in this order until the lines fit into a response
LINE_BYTES = 16_384  # of a stored line; the output has the whole line
_KEY_BYTES = 100  # time and beginning of a line, which identify it
_SECOND = len("2026-01-01T00:00:00")

Fetch = Callable[..., Awaitable[bytes]]  # takes the query parameters of `pods/log`


@dataclass(slots=True)
class _Position:
    """Progress in the log of one container."""

    second: bytes = b""  # time of the newest line, without its fraction
    keys: set[bytes] = field(default_factory=set)  # of the lines of that second
    is_flooded: bool = False


class PodLog(BoundedLog):
    """Lines of the containers of one pod. The API does not separate stdout and stderr."""

    def __init__(self, claimed: Claimed, limit: int) -> None:
        super().__init__(claimed.lease.key, claimed.lease.attempt, limit)
        self.is_resumed = False  # another worker has stored lines, so it had created the Job
        self._read_bytes = READ_BYTES + claimed.output_limit(limit)
        self._output = HeadTail(claimed.output_limit(limit))
        self._positions: dict[str, _Position] = defaultdict(_Position)
        self._stored_until = self._last_time = self._last_note = ""

    def resume(self, first: Sequence[Line], lines: Sequence[Line]) -> None:
        """Continue after the `lines` that another worker has stored last."""
        super().resume(first, lines)
        self.is_resumed, self._last_note = True, lines[-1].text
        self._stored_until = self._last_time = max(line.time for line in lines)

    def note(self, text: str) -> None:
        """Add a line of tocsin, unless it was the last one."""
        if text != self._last_note:
            # The time of the previous line: a later one would hide unread lines from a worker that resumes.
            self._last_time = self._last_time or f"{clock.now():%Y-%m-%dT%H:%M:%S}.000000000Z"
            self._last_note = text
            self.keep(self._last_time, "tocsin", text)

    async def read(self, container: str, fetch: Fetch, *, has_ended: bool) -> list[bytes]:
        """Return the new lines of a container, each beginning with its time; an empty one stands for a gap."""
        position = self._positions[container]
        lines = []
        for tail in TAIL_LINES if position.is_flooded else (None, *TAIL_LINES):
            query = {"sinceTime": position.second and f"{position.second.decode()}Z", "tailLines": tail}
            text = await fetch(
                container=container,
                timestamps="true",
                limitBytes=self._read_bytes,
                **{name: value for name, value in query.items() if value},
            )
            is_cut = len(text) >= self._read_bytes
            if is_cut and tail not in (None, TAIL_LINES[-1]):
                continue
            *received, unfinished = text.split(b"\n")
            if unfinished and (tail if is_cut else has_ended):
                received.append(unfinished)
            # Other lines are errors of the kubelet, such as for a removed container, sent with status 200.
            received = [_in_utc(line) for line in received if line[:4].isdigit()]
            if tail and len(received) >= tail and received[0][:_KEY_BYTES] not in position.keys:
                lines.append(b"")
            lines += _advance(position, received)
            position.is_flooded |= is_cut
            if not is_cut:
                break
        return lines

    def add(self, lines_by_container: dict[str, list[bytes]], *, with_names: bool) -> None:
        """Add the results of `read` in the order of their times; `with_names` marks each line with its container."""
        entries = []
        for container, lines in lines_by_container.items():
            prefix = f"[{container}] ".encode() if with_names else b""
            order = b""
            for line in lines:
                time, _, text = line.partition(b" ")
                order = max(order, time)  # the lines of stdout and stderr are not strictly in order
                entries.append((order, time.decode(), prefix + text if line else None))
        for _, time_text, content in sorted(entries, key=lambda entry: entry[0]):
            if content is None:
                self._output.skip()
                self._last_note = ""
                self.note(LEFT_OUT)
                continue
            self._output.add(content + b"\n")
            if time_text > self._stored_until:
                self._last_time = time_text
                self.keep(time_text, "output", content[:LINE_BYTES].decode("utf-8", "replace").rstrip("\r"))

    def output(self) -> Output | None:
        """End the log, and return its beginning and its end."""
        self.keep_end()
        return self._output.output(CONTENT_TYPE)


def _advance(position: _Position, lines: list[bytes]) -> list[bytes]:
    """Return the lines that were not read before, and move the position behind them."""
    new_lines = [line for line in lines if line[:_KEY_BYTES] not in position.keys]
    if new_lines:
        position.second = max(position.second, max(new_lines)[:_SECOND])
        keys = (*position.keys, *(line[:_KEY_BYTES] for line in new_lines))
        position.keys = {key for key in keys if key >= position.second}
    return new_lines


def _in_utc(line: bytes) -> bytes:
    """Convert the time of a line, which is in the zone of its node."""
    time, _, text = line.partition(b" ")
    if time.endswith(b"Z"):
        return line
    second = datetime.fromisoformat((time[:_SECOND] + time[-6:]).decode()).astimezone(UTC)
    return f"{second:%Y-%m-%dT%H:%M:%S}".encode() + time[_SECOND:-6] + b"Z " + text
