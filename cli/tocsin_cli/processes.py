"""Supervision of child processes, for `--processes`, `tocsin serve` and `tocsin dev`.

Each child runs in its own session, so that Ctrl-C reaches only the supervisor. Exits, signals and lines of output
arrive as events in one queue. A crashed child is restarted after a pause, unless it crashes too often (`Restarts`).

Each child reads a pipe from the supervisor on its standard input. If the supervisor dies, the pipe closes and the
child stops as after a first SIGTERM.
"""

from __future__ import annotations

import logging
import os
import signal
import subprocess
import sys
import threading
from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from queue import Empty, SimpleQueue

from tocsin.clock import monotonic

logger = logging.getLogger("tocsin")
CRASHES = 5
CRASH_WINDOW = 60.0
_FIRST_PAUSE = 0.5
_MAX_PAUSE = 8.0
_KEPT_LINES = 15
_MAX_LINE_LENGTH = 4000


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
    """Signal that stops the supervisor."""

    number: int


@dataclass(frozen=True, slots=True)
class SourceChange:
    """Edit of files that a child may have imported."""

    paths: tuple[str, ...]


Event = OutputLine | ProcessExit | StopSignal | SourceChange
Events = SimpleQueue[Event]


class Child:
    """Python process that can be started again. Without `capture`, it writes to the output of this process."""

    def __init__(
        self, name: str, arguments: Sequence[str], variables: dict[str, str], *, capture: bool = False
    ) -> None:
        self.name = name
        self.last_lines: deque[str] = deque(maxlen=_KEPT_LINES)
        self._command = [sys.executable, *arguments]
        self._variables = variables
        self._capture = capture
        self._input = b""

    def start(self, events: Events) -> None:
        """Start a process, and report its output and its exit as events."""
        process = self._process = subprocess.Popen(
            self._command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE if self._capture else None,
            stderr=subprocess.STDOUT if self._capture else None,
            start_new_session=True,
            env=os.environ | self._variables,
        )
        self.send(self._input)

        def watch() -> None:
            with suppress(BrokenPipeError), process:  # closes the pipes
                for raw in process.stdout or ():
                    line = raw.decode(errors="replace").rstrip()[:_MAX_LINE_LENGTH]
                    self.last_lines.append(line)
                    events.put(OutputLine(self.name, line))
                process.wait()
            events.put(ProcessExit(self.name, process.returncode))

        threading.Thread(target=watch, name=f"process {self.name}", daemon=True).start()

    def send(self, data: bytes) -> None:
        """Write to the standard input of the process, and of those that replace it."""
        self._input = data
        self.write(data)

    def write(self, data: bytes) -> None:
        """Write to the standard input of the current process."""
        assert self._process.stdin is not None
        with suppress(BrokenPipeError, ValueError):  # the process has exited, which an event reports
            self._process.stdin.write(data)
            self._process.stdin.flush()

    def send_signal(self, number: int) -> None:
        """Send a signal to the process, unless it has exited."""
        self._process.send_signal(number)

    def wait(self, seconds: float) -> None:
        """Wait for the process to exit; after `seconds`, kill its process group."""
        with suppress(subprocess.TimeoutExpired):
            self._process.wait(max(seconds, 0.0))
        self.kill()
        self._process.wait()

    def kill(self) -> None:
        """Send SIGKILL to the process group of the child."""
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, signal.SIGKILL)


class Restarts:
    """Restart policy for crashed children. Does not read the clock: every call receives the time.

    The pause before a restart doubles with each crash within CRASH_WINDOW. After CRASHES crashes within this window,
    the child is not restarted.
    """

    def __init__(self) -> None:
        self._crashes: dict[str, deque[float]] = defaultdict(deque)
        self._due: dict[str, float] = {}

    def ended(self, name: str, now: float) -> float | None:
        """Record a crash. Returns the pause before the restart, None if the child has crashed too often."""
        crashes = self._crashes[name]
        crashes.append(now)
        while crashes[0] <= now - CRASH_WINDOW:
            crashes.popleft()
        if len(crashes) >= CRASHES:
            return None
        pause = min(_FIRST_PAUSE * 2.0 ** (len(crashes) - 1), _MAX_PAUSE)
        self._due[name] = now + pause
        return pause

    def wait(self, now: float) -> float | None:
        """Return the time until the next restart, None if none is scheduled."""
        return max(min(self._due.values()) - now, 0.0) if self._due else None

    def is_pending(self, name: str) -> bool:
        """Return whether a crashed child waits for its restart."""
        return name in self._due

    def take_due(self, now: float) -> list[str]:
        """Remove and return the children to restart now."""
        names = [name for name, due in self._due.items() if due <= now]
        for name in names:
            del self._due[name]
        return names


class Supervisor:
    """Children with their events and restarts."""

    def __init__(self) -> None:
        self.events: Events = SimpleQueue()
        self.children: dict[str, Child] = {}
        self.restarts = Restarts()

    def start(self, child: Child) -> None:
        """Start a child, or start it again."""
        self.children[child.name] = child
        child.start(self.events)

    def next_event(self, seconds: float | None = None) -> Event | None:
        """Return the next event; None after `seconds`, or when the restarts that are due have been made."""
        try:
            return self.events.get(timeout=self.restarts.wait(monotonic()) if seconds is None else seconds)
        except Empty:
            for name in self.restarts.take_due(monotonic()):
                self.start(self.children[name])
            return None


def command_child(name: str, arguments: Sequence[str], variables: dict[str, str]) -> Child:
    """Return a child that runs `tocsin ARGUMENTS`, or Celery's command line if the first argument is `celery`."""
    return Child(name, ["-m", __name__, *arguments], variables)


def run_processes(count: int, arguments: Sequence[str], **variables: str) -> int:
    """Run `count` processes of `tocsin ARGUMENTS`; one that exits with 0 was drained and is not restarted."""
    children = [command_child(str(n + 1), arguments, variables | _own_port(n)) for n in range(count)]
    return supervise(children, restarts_drained=False)


def supervise(to_start: Sequence[Child], *, restarts_drained: bool, last: str = "") -> int:
    """Run children until all have ended. Returns the first exit code other than 0.

    Signals are forwarded; the child named `last` gets the first one when the others have ended. If a child crashes
    too often, all are stopped.
    """
    supervisor = Supervisor()
    signals = 0
    exit_code = 0
    children = supervisor.children
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda received, _: supervisor.events.put(StopSignal(received)))
    for child in to_start:
        supervisor.start(child)
    postponed_signal = 0
    while children:
        match supervisor.next_event():
            case StopSignal(received):
                signals += 1
                for name in supervisor.restarts.take_due(inf):
                    del children[name]
                postponed_signal = received if signals == 1 else 0
                for child in children.values():
                    if child.name != last or not postponed_signal:
                        child.send_signal(received)
            case ProcessExit(name, int(code)):
                if not signals and code == 0 and not restarts_drained:
                    logger.info("process_ended process=%s code=0", name)
                elif not signals:
                    if (pause := supervisor.restarts.ended(name, monotonic())) is not None:
                        logger.error(
                            "process_ended process=%s code=%d pause_s=%g: it will be restarted",
                            name,
                            code,
                            pause,
                        )
                        continue
                    logger.error(
                        "process_restarts_exhausted process=%s times=%d within_s=%g formerly=process_given_up",
                        name,
                        CRASHES,
                        CRASH_WINDOW,
                    )
                    supervisor.events.put(StopSignal(signal.SIGTERM))
                elif signals == 1 and code == -signal.SIGTERM:
                    code = 0  # it was still starting, and had no signal handler yet
                del children[name]
                exit_code = exit_code or (code if code >= 0 else 128 - code)  # as a shell reports a signal
        if postponed_signal and children.keys() == {last}:
            children[last].send_signal(postponed_signal)
            postponed_signal = 0
    return exit_code


def _own_port(index: int) -> dict[str, str]:
    """Return the setting that gives each child its own metrics port, counted up from the configured one."""
    host, colon, port = os.environ.get("TOCSIN_METRICS", "").rpartition(":")
    return {"TOCSIN_METRICS": f"{host}:{int(port) + index}"} if colon and int(port) else {}


def main() -> int:
    """Run a child: execute the command in its arguments until the parent exits."""
    threading.Thread(target=end_with_parent, name="parent", daemon=True).start()
    if sys.argv[1] == "celery":
        from celery.bin.celery import main as celery_main

        del sys.argv[0]
        return int(celery_main())
    from tocsin_cli.main import run

    return run(sys.argv[1:])


def end_with_parent(on_line: Callable[[bytes], None] = lambda line: None) -> None:
    """Send SIGTERM to this process when standard input closes, which happens when the parent exits."""
    # os.read instead of sys.stdin, whose lock this blocked thread would still hold at interpreter shutdown.
    partial_line = b""
    while data := os.read(0, 4096):
        *lines, partial_line = (partial_line + data).split(b"\n")
        for line in lines:
            on_line(line)
    os.kill(os.getpid(), signal.SIGTERM)


if __name__ == "__main__":
    sys.exit(main())
