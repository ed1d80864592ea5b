"""Previous releases as separate processes, running their code with this environment's dependencies.

`ops/previous_release.sh` writes an archive; `unpack` returns the environment variables that select that release.
"""

from __future__ import annotations

import os
import tarfile
from pathlib import Path

from tests.support.paths import DATA
from tests.support.tools import cached

_ARCHIVES = DATA / "previous"
_ROOTS = ("platform", "beatshard", "tasks", "track", "api", "cli")
# Commits, the oldest first.
RELEASES = ("a8a4806", "4ec3814", "24274eb", "783d629a", "f47f598e", "00d21a86", "7b7bb463", "a7d4fa77")
THIS_RELEASE = {"PYTHONPATH": ""}


def unpack(release: str = RELEASES[-1]) -> dict[str, str]:
    """Extract a release and return a PYTHONPATH that takes precedence over the installed release."""

    def extract(target: Path) -> None:
        with tarfile.open(_ARCHIVES / f"{release}.tar.gz") as archive:
            archive.extractall(target)

    directory = cached(f"release-{release}", extract)  # shared, so that its modules are compiled once
    return {"PYTHONPATH": os.pathsep.join(str(directory / root) for root in _ROOTS)}
