"""CPU and memory of process trees, read from /proc (Linux only).

Limitation: when a process exits between two samples, its CPU time since the last sample is lost. Autovacuum workers
exit often, so `Meter` slightly underestimates PostgreSQL.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

_TICK = os.sysconf("SC_CLK_TCK")


def _stat(pid: int) -> list[str]:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
    except OSError:
        return []


def _children() -> dict[int, list[int]]:
    by_parent: dict[int, list[int]] = {}
    for name in os.listdir("/proc"):
        if name.isdigit() and (stat := _stat(int(name))):
            by_parent.setdefault(int(stat[1]), []).append(int(name))
    return by_parent


def tree(pid: int) -> list[int]:
    """Return the IDs of a process and all its descendants."""
    children, todo, pids = _children(), [pid], []
    while todo:
        pids.append(parent := todo.pop())
        todo += children.get(parent, ())
    return pids


def cpu(pids: Iterable[int]) -> dict[int, float]:
    """Return the user plus system CPU seconds of each process."""
    return {pid: (int(stat[11]) + int(stat[12])) / _TICK for pid in pids if (stat := _stat(pid))}


def resident(pid: int, key: str = "VmRSS") -> float:
    """Return the resident memory in MiB (the peak for `VmHWM`), or 0 if the process has exited."""
    try:
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    except OSError:
        return 0.0
    return next((int(line.split()[1]) / 1024 for line in lines if line.startswith(f"{key}:")), 0.0)


@dataclass(slots=True)
class Meter:
    """CPU meter for named process trees, sampled regularly to capture most of the time of short-lived children."""

    roots: dict[str, int]
    _seen: dict[str, dict[int, float]] = field(default_factory=dict)
    _first: dict[str, dict[int, float]] = field(default_factory=dict)

    def start(self) -> None:
        """Record the baseline from which CPU time is counted."""
        self._first = {name: cpu(tree(pid)) for name, pid in self.roots.items()}
        self._seen = {name: dict(readings) for name, readings in self._first.items()}

    def sample(self) -> None:
        """Update the readings; call this about once per second."""
        for name, pid in self.roots.items():
            self._seen[name].update(cpu(tree(pid)))

    def seconds(self) -> dict[str, float]:
        """Return the CPU seconds of each tree since `start`."""
        self.sample()
        return {
            name: sum(readings.values()) - sum(self._first[name].values())
            for name, readings in self._seen.items()
        }
