"""Processes for tests: start one in its own group, wait for its output, and pause, stop or kill it.

Two reader threads collect the lines of stdout and stderr. `wait_for_line` waits on a condition, never on a clock
alone, and fails with the captured output when the process exits or the timeout expires.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from types import TracebackType
from typing import IO, Literal, Self

import psutil

from tests.support import forks
from tests.support.paths import APPS
from tests.support.patience import PATIENCE, eventually

Stream = Literal["stdout", "stderr"]
_KEPT_LINES = 20_000
_SHOWN_LINES = 60


@dataclass(frozen=True, slots=True)
class Line:
    """A line of output, without its line ending."""

    stream: Stream
    text: str


class Process:
    """A process in its own group. As a context manager it is stopped, with its group, at the end."""

    def __init__(
        self,
        command: Sequence[str | os.PathLike[str]],
        *,
        env: Mapping[str, str] | None = None,
        cwd: Path | None = None,
        name: str | None = None,
        fresh: bool = False,
    ) -> None:
        """Start `command`; `env` is added to this process's environment.

        With `fresh`, start a new interpreter even if `forks` could fork the command.
        """
        self.name = name or Path(command[0]).name
        self._lines: deque[Line] = deque(maxlen=_KEPT_LINES)
        self._count = 0
        self._open_streams = 2
        self._changed = threading.Condition()
        forked = None if fresh else forks.fork([str(word) for word in command], env, cwd)
        self._popen = forked or subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env={**os.environ, **(env or {})},
            cwd=cwd,
            start_new_session=True,
        )
        self._readers = [
            self._reader("stdout", self._popen.stdout),
            self._reader("stderr", self._popen.stderr),
        ]

    @property
    def pid(self) -> int:
        """Return the pid, which is also the group's ID."""
        return self._popen.pid

    @property
    def running(self) -> bool:
        """Return whether the process is still running."""
        return self._popen.poll() is None

    @property
    def is_paused(self) -> bool:
        """Return whether a SIGSTOP has taken effect."""
        return bool(psutil.Process(self.pid).status() == psutil.STATUS_STOPPED)

    @property
    def returncode(self) -> int | None:
        """Return the exit code (negative for a signal), or None while the process runs."""
        return self._popen.poll()

    def text(self, stream: Stream | None = None) -> str:
        """Return the output so far, of one stream or both."""
        with self._changed:
            return "\n".join(line.text for line in self._lines if stream in (None, line.stream))

    def wait_for_line(
        self, pattern: str, *, timeout: float = PATIENCE, stream: Stream | None = None, skip: int = 0
    ) -> re.Match[str]:
        """Wait for a past or future line that matches the pattern, ignoring the first `skip` matches."""
        expression = re.compile(pattern)
        deadline = time.monotonic() + timeout
        seen = 0
        with self._changed:
            while True:
                for line in self._since(seen):
                    match = expression.search(line.text) if stream in (None, line.stream) else None
                    if match and skip == 0:
                        return match
                    skip -= match is not None
                seen = self._count
                left = deadline - time.monotonic()
                if left <= 0 or self._open_streams == 0:
                    why = f"not within {timeout} s" if left <= 0 else "the process ended first"
                    raise AssertionError(f"no line matches {pattern!r}: {why}\n{self._report()}")
                self._changed.wait(left)

    def wait(self, timeout: float = PATIENCE) -> int:
        """Wait for the end and for the rest of the output; return the exit code."""
        try:
            code = self._popen.wait(timeout)
        except subprocess.TimeoutExpired:
            with self._changed:
                raise AssertionError(f"{self.name} still runs after {timeout} s\n{self._report()}") from None
        for reader in self._readers:
            reader.join(1.0)  # a grandchild may hold the streams open
        return code

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the process alone."""
        self._popen.send_signal(number)

    def signal_group(self, number: signal.Signals) -> None:
        """Send a signal to the process and its children, as a terminal does."""
        with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS refuses a group of zombies
            os.killpg(self.pid, number)

    def pause(self) -> None:
        """SIGSTOP the whole group, and wait for the effect: on a busy machine, other threads run on for a while."""
        self.signal_group(signal.SIGSTOP)
        eventually(lambda: not self.running or self.is_paused, interval=0.001)

    def resume(self) -> None:
        """SIGCONT the whole group."""
        self.signal_group(signal.SIGCONT)

    def kill(self) -> None:
        """SIGKILL the whole group and wait for the end."""
        self.signal_group(signal.SIGKILL)
        self.wait()

    def terminate(self, timeout: float = PATIENCE) -> int:
        """SIGTERM the process, wait for its end and return its exit code."""
        self.send_signal(signal.SIGTERM)
        return self.wait(timeout)

    def stop(self, timeout: float = 10.0) -> None:
        """Stop the process in any state: resume, SIGTERM, then SIGKILL for the whole group after `timeout`."""
        self.resume()
        self.send_signal(signal.SIGTERM)
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._popen.wait(timeout)
        self.kill()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def _since(self, seen: int) -> list[Line]:
        new = min(self._count - seen, len(self._lines))
        return list(islice(self._lines, len(self._lines) - new, None))

    def _report(self) -> str:
        shown = list(self._lines)[-_SHOWN_LINES:]
        body = "\n".join(f"  {line.stream[3]}| {line.text}" for line in shown) or "  (no output)"
        return f"{self.name}, pid {self.pid}, exit code {self._popen.poll()}; its output ends:\n{body}"

    def _reader(self, stream: Stream, source: IO[bytes] | None) -> threading.Thread:
        assert source is not None

        def read() -> None:
            with source:
                for raw in source:
                    with self._changed:
                        self._lines.append(Line(stream, raw.decode(errors="replace").rstrip("\r\n")))
                        self._count += 1
                        self._changed.notify_all()
            with self._changed:
                self._open_streams -= 1
                self._changed.notify_all()

        thread = threading.Thread(target=read, name=f"{self.name}-{stream}", daemon=True)
        thread.start()
        return thread


def team_worker(place: Path, broker: str) -> Process:
    """Start a team's Celery worker; its app is `team.py` in this directory and reads the broker from TEAM_BROKER."""
    arguments = "-m celery -A team worker -l INFO -c 1 --without-mingle"
    return Process(
        [sys.executable, *arguments.split()],
        env={"TEAM_BROKER": broker, "PYTHONPATH": str(APPS), "PYTHONUNBUFFERED": "1"},
        name="team",
        cwd=place,
    )
