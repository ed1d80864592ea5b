"""Shared hash seed of all workers, so that sets of strings have the same order wherever a workflow is replayed."""

from __future__ import annotations

import os
import sys

VARIABLE = "PYTHONHASHSEED"
SEED = "0"


def share() -> None:
    """Restart this process with the shared seed unless the operator has set one.

    Python reads the seed only at its start. Child processes inherit it.
    """
    if not os.environ.get(VARIABLE):
        os.environ[VARIABLE] = SEED
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])


def is_fixed() -> bool:
    """Return whether this process has a fixed seed. The seed 0 shows in a flag, unless it was set too late."""
    seed = "" if sys.flags.ignore_environment else os.environ.get(VARIABLE, "")
    return not sys.flags.hash_randomization or (seed.isdecimal() and int(seed) > 0)
