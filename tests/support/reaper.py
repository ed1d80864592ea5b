"""Cleanup of the processes of a test session that died before it could stop them.

`python -I -S reaper.py <marker> <pid of pytest>` waits for end of file on standard input or for pytest to exit.
Every process that a test starts inherits `TOCSIN_TEST_SESSION=<marker>`. Processes that still have the marker after
a grace period are killed. Linux only, because it reads /proc.

Limitation: PostgreSQL overwrites the memory that /proc shows as its environment; its supervisor stops it instead.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import select
import signal
import sys

MARKER = "TOCSIN_TEST_SESSION"
_GRACE_SECONDS = 5.0
_EXEC_SECONDS, _EXEC_TRIES = 1.0, 50
_SYS_PIDFD_OPEN = 434  # the same on x86 and Arm


def pidfd_open(pid: int) -> int:
    """Return a descriptor that is readable when the process has ended; conda-forge's Python lacks `os.pidfd_open`."""
    descriptor: int = ctypes.CDLL(None, use_errno=True).syscall(_SYS_PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def marked(value: str) -> list[int]:
    """Return the pids of all other processes whose environment contains the marker.

    A starting program briefly has no environment after its parent continues, because execve replaces the memory
    first. These processes are checked again, for at most a second, because some never have an environment.
    """
    entry = f"{MARKER}={value}".encode()
    marked_pids: list[int] = []
    candidates = [int(name) for name in os.listdir("/proc") if name.isdigit() and int(name) != os.getpid()]
    for _ in range(_EXEC_TRIES):
        starting = []
        for pid in candidates:
            with contextlib.suppress(OSError), open(f"/proc/{pid}/environ", "rb") as environment:
                text = environment.read()
                if entry in text.split(b"\0"):
                    marked_pids.append(pid)
                elif not text and _is_program(pid):
                    starting.append(pid)
        if not starting:
            break
        wait_for_end(starting[:1], _EXEC_SECONDS / _EXEC_TRIES)
        candidates = starting
    return marked_pids


def _is_program(pid: int) -> bool:
    """Return whether the process is alive and is not a kernel thread."""
    with open(f"/proc/{pid}/stat", "rb") as stat:
        state, parent = stat.read().rpartition(b") ")[2].split()[:2]
    return state not in (b"Z", b"X") and parent not in (b"0", b"2")


def wait_for_end(pids: list[int], seconds: float) -> list[int]:
    """Wait until the processes have ended; return those that have not."""
    pid_by_descriptor = {}
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            pid_by_descriptor[pidfd_open(pid)] = pid
    try:
        poller = select.poll()
        for descriptor in pid_by_descriptor:
            poller.register(descriptor, select.POLLIN)
        waiting = set(pid_by_descriptor)
        while waiting:
            ended = poller.poll(seconds * 1000)
            for descriptor, _ in ended:
                poller.unregister(descriptor)
                waiting.discard(descriptor)
            if not ended:
                break
        return [pid_by_descriptor[descriptor] for descriptor in waiting]
    finally:
        for descriptor in pid_by_descriptor:
            os.close(descriptor)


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
    if os.getppid() == pytest_pid:
        select.select([sys.stdin.fileno(), pidfd_open(pytest_pid)], [], [])
    kill(wait_for_end(marked(value), _GRACE_SECONDS))
    kill(marked(value))


if __name__ == "__main__":
    main()
