"""Helper that runs the command line to completion in a subprocess."""

from __future__ import annotations

import sys
from typing import Literal

from tests.support.processes import Process


def tocsin(*arguments: str, **env: str) -> tuple[int, str, str]:
    """Run `tocsin` with these arguments and environment variables; return its exit code, stdout and stderr."""
    with Process([sys.executable, "-m", "tocsin_cli", *arguments], env=env, name="tocsin") as process:
        code = process.wait()
        return code, _printed(process, "stdout"), _printed(process, "stderr")


def _printed(process: Process, stream: Literal["stdout", "stderr"]) -> str:
    text = process.text(stream)
    return f"{text}\n" if text else ""
