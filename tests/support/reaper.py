"""Cleanup of the processes of a test session that died before it could stop them.

`python -m tests.support.reaper <marker> <pid of pytest>` waits for the end of its standard input or of pytest.
Every process that a test starts inherits `TOCSIN_TEST_SESSION=<marker>`. Processes that still have the marker after
a grace period are killed.

Limitation: PostgreSQL overwrites the memory that holds its environment; its supervisor stops it instead.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import sys
import time

import psutil

from tests.support.process_table import is_alive

MARKER = "TOCSIN_TEST_SESSION"
_GRACE_SECONDS = 5.0
_POLL_SECONDS = 0.02
_EXEC_TRIES = 50
_KERNEL = (0, 2)  # parents of Linux's own threads


def marked(value: str) -> list[int]:
    """Return the pids of all other processes whose environment contains the marker.

    A starting program briefly has no environment after its parent continues, because execve replaces the memory
    first. These processes are checked again, for at most a second, because some never have an environment.
    """
    marked_pids: list[int] = []
    candidates = [pid for pid in psutil.pids() if pid != os.getpid()]
    for _ in range(_EXEC_TRIES):
        starting = []
        for pid in candidates:
            with contextlib.suppress(psutil.Error, OSError):
                process = psutil.Process(pid)
                if (environment := process.environ()).get(MARKER) == value:
                    marked_pids.append(pid)
                elif not environment and is_alive(pid) and process.ppid() not in _KERNEL:
                    starting.append(pid)
        if not starting:
            break
        wait_for_end(starting[:1], _POLL_SECONDS)
        candidates = starting
    return marked_pids


def wait_for_end(pids: list[int], seconds: float) -> list[int]:
    """Wait until the processes have ended; return those that have not. Their parents can still reap them."""
    deadline = time.monotonic() + seconds
    while (pids := list(filter(is_alive, pids))) and time.monotonic() < deadline:
        select.select([], [], [], _POLL_SECONDS)
    return pids


def kill(pids: list[int]) -> None:
    """Send SIGKILL to each process that still exists."""
    for pid in pids:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, signal.SIGKILL)


def main() -> None:
    """Wait for the session to end, then kill its remaining processes."""
    value, pytest_pid = sys.argv[1], int(sys.argv[2])
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    while os.getppid() == pytest_pid and not select.select([sys.stdin], [], [], 1)[0]:
        pass
    kill(wait_for_end(marked(value), _GRACE_SECONDS))
    kill(marked(value))


if __name__ == "__main__":
    main()
