"""Guard process, which stops the sessions of a worker that has died. It imports nothing of tocsin.

The worker writes `SESSION GRACE` to its standard input for each new session, and `SESSION` when its attempt ends.
The input closes when the worker exits, however it does. `PR_SET_PDEATHSIG` would reach the children only, not theirs.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from contextlib import suppress

POLL_INTERVAL = 0.05
KILLED_SECONDS = 5.0  # wait for a killed session; it stays if nothing reaps its members


class Family:
    """Processes of a session, and of the sessions that its living processes have started, as `su -c` does.

    GNU `timeout` and shells with job control start process groups of their own. Without `/proc` they are not found.
    """

    def __init__(self, session: int) -> None:
        self._groups = {session: {session}}  # by session

    def signal(self, number: int) -> bool:
        """Send a signal to all processes, and return whether there are any that this process may signal."""
        if number:  # 0 only checks for the end, which is too frequent to read all processes
            self._find_groups()
        for session, groups in list(self._groups.items()):
            self._groups[session] = {group for group in groups if _signal_group(group, number)}
        if not number and not any(self._groups.values()):
            self._find_groups()  # a process may have started a group since the last signal
            return any(_signal_group(group, 0) for groups in self._groups.values() for group in groups)
        return any(self._groups.values())

    def _find_groups(self) -> None:
        processes = _processes()
        count = None
        while count != (count := len(self._groups)):
            for parent, group, session in processes.values():
                if session in self._groups or (parent in processes and processes[parent][2] in self._groups):
                    self._groups.setdefault(session, set()).add(group)


def _processes() -> dict[int, tuple[int, ...]]:
    """Return the parent, the group and the session of each process."""
    processes = {}
    for name in filter(str.isdigit, os.listdir("/proc") if os.path.isdir("/proc") else ()):
        with suppress(OSError), open(f"/proc/{name}/stat", "rb") as file:
            if fields := file.read().rpartition(b")")[2].split()[1:4]:
                processes[int(name)] = tuple(map(int, fields))
    return processes


def _signal_group(group: int, number: int) -> bool:
    try:
        os.killpg(group, number)
    except ProcessLookupError, PermissionError:
        return False
    return True


def main() -> None:
    """Follow the worker's sessions, and stop those that remain when it has ended."""
    # A service manager may signal all processes.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    graces: dict[int, float] = {}
    for line in sys.stdin:
        session, *grace = line.split()
        if grace:
            graces[int(session)] = float(grace[0])
        else:
            graces.pop(int(session), None)
    start = time.monotonic()
    families = {Family(session): grace for session, grace in graces.items()}
    families = {family: grace for family, grace in families.items() if family.signal(signal.SIGTERM)}
    while families:
        time.sleep(POLL_INTERVAL)
        elapsed = time.monotonic() - start
        families = {
            family: grace
            for family, grace in families.items()
            if family.signal(signal.SIGKILL if elapsed >= grace else 0) and elapsed < grace + KILLED_SECONDS
        }


if __name__ == "__main__":
    main()
