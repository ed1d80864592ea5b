"""Child process of the dev server: `python -m tocsin_cli.dev.child api|beat|worker|commands|celery`.

Protocol: the child imports its modules while the databases start. It then reads the `TOCSIN_*` settings as a line of
JSON from standard input, and starts the service. Each further line lists edited files; see `reloading`. Standard
input closes when the dev server exits, even after a SIGKILL. The child then sends itself a SIGTERM, and after
ORPHAN_SECONDS a SIGKILL to its process group.
"""

from __future__ import annotations

import json
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Callable

from tocsin.telemetry import logs
from tocsin_cli.dev.reloading import report_imported
from tocsin_cli.processes import end_with_parent

ORPHAN_SECONDS = 2.0
Service = Callable[[dict[str, str]], int]


def main() -> int:
    """Run the service until a signal arrives."""
    service = _SERVICES[sys.argv[1]]()
    line = sys.stdin.buffer.readline()
    if not line:
        return 0
    variables = json.loads(line)
    for name, value in variables.items():
        if name.startswith("TOCSIN_"):
            os.environ.pop(f"{name}_FILE", None)
            os.environ[name] = value
    if variables.get("path"):
        sys.path.append(variables["path"])  # directory of the sample workflows
    threading.Thread(target=_end_with_parent, name="parent", daemon=True).start()
    logs.configure(text="%(levelname)s %(name)s: %(message)s")
    if sys.argv[1] != "api":  # the API process warns about unknown settings
        logging.getLogger("tocsin.config").setLevel(logging.ERROR)
    return service(variables)


def _end_with_parent() -> None:
    end_with_parent(report_imported)
    time.sleep(ORPHAN_SECONDS)
    os.killpg(0, signal.SIGKILL)


def _api() -> Service:
    from tocsin.config.settings import load
    from tocsin_api.server import run

    return lambda variables: run(load(), variables["host"], int(variables["port"]))


def _beat() -> Service:
    from beatshard.node import run
    from tocsin.config.settings import load

    return lambda _: int(run(load()))


def _worker() -> Service:
    from tocsin.config.settings import load
    from tocsin_tasks.process import run

    return lambda _: int(run(load()))


def _commands() -> Service:
    os.environ["TOCSIN_COMMANDS"] = "true"
    return _worker()


def _celery() -> Service:
    from celery.bin.celery import main as celery_main

    def run(variables: dict[str, str]) -> int:
        sys.argv = ["celery", "-A", variables["app"], "beat", "-S", variables["scheduler"], "-l", "INFO"]
        return int(celery_main())

    return run


_SERVICES: dict[str, Callable[[], Service]] = {
    "api": _api,
    "beat": _beat,
    "worker": _worker,
    "commands": _commands,
    "celery": _celery,
}

if __name__ == "__main__":
    sys.exit(main())
