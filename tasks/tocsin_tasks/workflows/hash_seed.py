"""Shared hash seed of all workers, so that sets of strings have the same order wherever a workflow is replayed."""

from __future__ import annotations

import os
import sys

VARIABLE, SEED = "PYTHONHASHSEED", "0"


def share() -> None:
    """Restart this process with the shared seed unless the operator has set one.

    Python reads the seed only at its start. Child processes inherit it.
    """
    if not os.environ.get(VARIABLE):
        os.environ[VARIABLE] = SEED
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])
