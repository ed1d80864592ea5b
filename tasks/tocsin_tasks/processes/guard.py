"""Guard process, which stops the process groups of a worker that has died. It imports nothing of tocsin.

The worker writes `GROUP GRACE` to its standard input for each new group, and `GROUP` when the attempt has ended. The
input closes when the worker exits, however it does. `PR_SET_PDEATHSIG` would reach the children only, not theirs.
"""

from __future__ import annotations

import os
import signal
import sys
import time

POLL_INTERVAL = 0.05


def signal_group(group: int, number: int) -> bool:
    """Send a signal to a process group, and return whether it has members that this process may signal."""
    try:
        os.killpg(group, number)
    except (ProcessLookupError, PermissionError):
        return False
    return True


def main() -> None:
    """Follow the worker's groups, and stop those that remain when it has ended."""
    for number in (
        signal.SIGINT,
        signal.SIGTERM,
        signal.SIGHUP,
    ):  # a service manager may signal all processes
        signal.signal(number, signal.SIG_IGN)
    graces: dict[int, float] = {}
    for line in sys.stdin:
        group, *grace = line.split()
        if grace:
            graces[int(group)] = float(grace[0])
        else:
            graces.pop(int(group), None)
    start = time.monotonic()
    groups = [group for group in graces if signal_group(group, signal.SIGTERM)]
    while groups:
        time.sleep(POLL_INTERVAL)
        expired = {group for group in groups if time.monotonic() - start >= graces[group]}
        for expired_group in expired:
            signal_group(expired_group, signal.SIGKILL)
        groups = [group for group in groups if group not in expired and signal_group(group, 0)]


if __name__ == "__main__":
    main()
