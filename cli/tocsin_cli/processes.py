"""Supervisor for several processes of a service, as in `tocsin worker --processes 4`.

Each child runs in its own session and writes to the output of this command. Signals are forwarded: the first one
starts the drain, the second one skips it, and the third one ends the processes.

A crashed child is restarted after a pause. If a child crashes too often (`Restarts`), the supervisor stops all
children and exits with that child's exit code. A child that exits with 0 was drained and is not restarted; the
supervisor exits after the last one.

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
from collections.abc import Sequence
from queue import Empty, SimpleQueue

from tocsin_cli.exits import ExitCode

logger = logging.getLogger("tocsin")
CRASHES = 5
CRASH_WINDOW = 60.0
_FIRST_PAUSE = 0.5
_MAX_PAUSE = 8.0


class Processes:
    """`count` processes of `tocsin ARGUMENTS`."""

    def __init__(self, count: int, arguments: Sequence[str]) -> None:
        self._command = [sys.executable, "-m", "tocsin_cli.processes", *arguments]
        # Received signals, and names of children that have ended.
        self._events: SimpleQueue[int | str] = SimpleQueue()
        self._children: dict[str, subprocess.Popen[bytes]] = {}
        self._restarts = Restarts()
        self._stopping = False
        self._names = [str(number) for number in range(1, count + 1)]

    def run(self) -> int:
        """Run the processes until a signal arrives. Returns the first exit code other than 0, or 0."""
        from tocsin.clock import monotonic

        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda received, _: self._events.put(received))
        for name in self._names:
            self._start(name)
        code = 0
        while self._children or not self._stopping:
            try:
                event = self._events.get(timeout=self._restarts.wait(monotonic()))
            except Empty:
                for name in self._restarts.take_due(monotonic()):
                    self._start(name)
                continue
            if isinstance(event, int):
                self._forward(event)
            else:
                child_code = self._ended(event, monotonic())
                code = code or child_code
        return code

    def _start(self, name: str) -> None:
        if self._stopping:
            return
        environment = os.environ | _own_port(int(name) - 1)
        child = subprocess.Popen(
            self._command, stdin=subprocess.PIPE, start_new_session=True, env=environment
        )
        self._children[name] = child

        def wait() -> None:
            child.wait()
            self._events.put(name)

        threading.Thread(target=wait, name=f"process {name}", daemon=True).start()

    def _forward(self, number: int) -> None:
        self._stopping = True
        for child in self._children.values():
            child.send_signal(number)

    def _ended(self, name: str, now: float) -> int:
        """Handle the end of a child. Returns the exit code for the supervisor, 0 if it continues."""
        code = self._children.pop(name).returncode
        exit_code = code if code >= 0 else 128 - code  # as a shell reports a signal
        if self._stopping:
            return exit_code
        if code == 0:  # it was drained
            logger.info("process_ended process=%s code=0", name)
            self._names.remove(name)
            self._stopping = not self._names
            return 0
        pause = self._restarts.ended(name, now)
        if pause is not None:
            logger.error(
                "process_ended process=%s code=%d pause_s=%g: it will be restarted", name, code, pause
            )
            return 0
        logger.error(
            "process_restarts_exhausted process=%s times=%d within_s=%g formerly=process_given_up",
            name,
            CRASHES,
            CRASH_WINDOW,
        )
        self._forward(signal.SIGTERM)
        return exit_code or ExitCode.BUG


def _own_port(index: int) -> dict[str, str]:
    """Return the setting that gives each child its own metrics port, counted up from the configured one."""
    host, colon, port = os.environ.get("TOCSIN_METRICS", "").rpartition(":")
    return {"TOCSIN_METRICS": f"{host}:{int(port) + index}"} if colon and int(port) else {}


def main() -> int:
    """Run a child: execute the command in its arguments until the parent exits."""
    threading.Thread(target=end_with_parent, name="parent", daemon=True).start()
    from tocsin_cli.main import run

    return run(sys.argv[1:])


def end_with_parent() -> None:
    """Send SIGTERM to this process when standard input closes, which happens when the parent exits."""
    # os.read instead of sys.stdin, whose lock this blocked thread would still hold at interpreter shutdown.
    while os.read(0, 4096):
        pass
    os.kill(os.getpid(), signal.SIGTERM)


if __name__ == "__main__":
    sys.exit(main())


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

    def take_due(self, now: float) -> list[str]:
        """Remove and return the children to restart now."""
        names = [name for name, due in self._due.items() if due <= now]
        for name in names:
            del self._due[name]
        return names
