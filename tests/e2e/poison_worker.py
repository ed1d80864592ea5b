"""Worker for `test_poison_runs.py` that crashes as the called path specifies.

`/die/exit`, `/die/segfault` and `/die/memory` end its process during the run; other calls are made as usual.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys
from typing import Any

DEATHS = {
    "exit": lambda: os._exit(3),
    "segfault": lambda: ctypes.string_at(0),
    "memory": lambda: os.kill(os.getpid(), signal.SIGKILL),  # like the kernel's OOM killer
}


def work() -> int:
    """Run a worker whose HTTP runs may kill it."""
    from tocsin.config.settings import load
    from tocsin_tasks.http.runner import HttpRunner
    from tocsin_tasks.process import run

    call = HttpRunner.run

    async def deadly(self: Any, attempt: Any) -> Any:
        _, marker, how = attempt.claimed.task["http"]["url"].partition("/die/")
        if marker:
            DEATHS[how]()
        return await call(self, attempt)

    HttpRunner.run = deadly  # type: ignore[method-assign]
    return int(run(load()))


if __name__ == "__main__":
    sys.exit(work())
