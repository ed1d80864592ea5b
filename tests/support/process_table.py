"""Facts about the processes of this machine, which may end at any moment."""

from __future__ import annotations

from contextlib import suppress

import psutil


def is_alive(pid: int) -> bool:
    """Return whether a process exists and is no zombie."""
    with suppress(psutil.Error):
        return psutil.Process(pid).status() not in (psutil.STATUS_ZOMBIE, psutil.STATUS_DEAD)
    return False


def command_of(pid: int) -> str:
    """Return the command line; empty if the process has ended."""
    with suppress(psutil.Error):
        return " ".join(psutil.Process(pid).cmdline()).strip()
    return ""


def family(pid: int) -> list[int]:
    """Return the process and its descendants, parents first."""
    with suppress(psutil.Error):
        return [pid, *(child.pid for child in psutil.Process(pid).children(recursive=True))]
    return []


def cpu_seconds(pid: int) -> float:
    """Return the user plus system time. Raises psutil.NoSuchProcess."""
    return float(sum(psutil.Process(pid).cpu_times()[:2]))
