"""Management of the dev server's child processes: start, configure, read the output, stop and kill.

Each child has its own session, so that Ctrl-C reaches only the dev server, which stops the children in order. Output
lines, exits and signals arrive as events in one queue.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections import deque
from dataclasses import dataclass
from queue import SimpleQueue
from typing import IO

_KEPT_LINES = 30
_MAX_LINE_LENGTH = 4000
_WATCH_SECONDS = 0.1


@dataclass(frozen=True, slots=True)
class OutputLine:
    """Line of output from a child."""

    name: str
    line: str


@dataclass(frozen=True, slots=True)
class ProcessExit:
    """Exit of a process; `code` is None if the process is not a child."""

    name: str
    code: int | None


@dataclass(frozen=True, slots=True)
class StopSignal:
    """Signal that stops the dev server."""

    number: int


Event = OutputLine | ProcessExit | StopSignal
Events = SimpleQueue[Event]


class Child:
    """Service in a child process, which can be restarted after a crash."""

    def __init__(self, name: str, ready: str, events: Events) -> None:
        self.name = name
        self._ready = re.compile(ready)
        self._events = events
        self.is_ready = False
        self.last_lines: deque[str] = deque(maxlen=_KEPT_LINES)
        self._process = self._spawn()

    @property
    def pid(self) -> int:
        """ID of the current or last process."""
        return self._process.pid

    def configure(self, variables: dict[str, str]) -> None:
        """Send the settings to the child, which waits for them before it starts the service."""
        assert self._process.stdin is not None
        with contextlib.suppress(BrokenPipeError):  # the process has exited, which the Ended event reports
            self._process.stdin.write(json.dumps(variables).encode() + b"\n")
            self._process.stdin.flush()

    def restart(self, variables: dict[str, str]) -> None:
        """Start a new process in place of an exited one."""
        self.close()
        self.is_ready = False
        self._process = self._spawn()
        self.configure(variables)

    def terminate(self) -> None:
        """Send SIGTERM to the process."""
        if self._process.poll() is None:
            self._process.send_signal(signal.SIGTERM)

    def wait(self, seconds: float) -> None:
        """Wait for the process to exit; after `seconds`, kill its process group."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(max(seconds, 0.0))
        self.kill()
        self._process.wait()
        self.close()

    def kill(self) -> None:
        """Send SIGKILL to the process group of the child."""
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, signal.SIGKILL)

    def close(self) -> None:
        """Close the pipe to the child's standard input."""
        if self._process.stdin is not None:
            with contextlib.suppress(BrokenPipeError):
                self._process.stdin.close()

    def _spawn(self) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(
            [sys.executable, "-u", "-m", "tocsin_cli.dev.child", self.name],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
            # Set here, because a worker without it restarts itself, and would lose the settings it read from stdin.
            env={**os.environ, "PYTHONHASHSEED": os.environ.get("PYTHONHASHSEED") or "0"},
        )
        assert process.stdout is not None
        reader = threading.Thread(
            target=self._read, args=(process, process.stdout), name=self.name, daemon=True
        )
        reader.start()
        return process

    def _read(self, process: subprocess.Popen[bytes], output: IO[bytes]) -> None:
        with output:
            for raw in output:
                line = raw.decode(errors="replace").rstrip()[:_MAX_LINE_LENGTH]
                self.last_lines.append(line)
                self.is_ready = self.is_ready or bool(self._ready.search(line))
                self._events.put(OutputLine(self.name, line))
        self._events.put(ProcessExit(self.name, process.wait()))


def watch_foreign(name: str, pid: int, events: Events) -> None:
    """Report the exit of a process that is not a child, such as a database under its own supervisor."""

    def wait() -> None:
        with contextlib.suppress(OSError):
            while True:
                os.kill(pid, 0)
                time.sleep(_WATCH_SECONDS)
        events.put(ProcessExit(name, None))

    threading.Thread(target=wait, name=f"{name}-watch", daemon=True).start()
