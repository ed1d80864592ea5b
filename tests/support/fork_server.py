"""Server for `forks`: starts Python programs by forking a process that has their libraries loaded.

Protocol: `python -m tests.support.fork_server <socket>`. Each connection carries one request: the pipe descriptors for
stdout and stderr, and a JSON line with module, arguments, environment and directory. The response is a line with
the pid and, when the process has ended, a line with its exit code, negative for a signal. The server exits when the
tests close the listening socket's file and connection.

The libraries and tocsin's own modules are loaded here, once. Each child reloads the module for crash points,
because it reads the environment on import.
"""

from __future__ import annotations

import gc
import io
import json
import os
import pkgutil
import random
import re
import runpy
import select
import signal
import socket
import sys
from contextlib import suppress
from importlib import import_module, reload
from typing import Any

_PACKAGES = ("tocsin", "beatshard", "tocsin_tasks", "tocsin_api", "tocsin_cli")
# Programs, and modules that need the settings of a Django project or define workflows.
_NOT_LOADED = re.compile(r"__main__|django|function_process|supervisor$|demo_workflows|\.canvas$")
# Libraries that are imported only at their first use.
_LIBRARIES = (
    "celery.apps.worker", "celery.apps.beat", "celery.bin.celery", "celery.app.amqp", "billiard.pool", "kombu.transport.pyamqp",
    "kombu.transport.redis", "uvicorn.protocols.http.httptools_impl", "uvicorn.lifespan.on", "anyio._backends._asyncio",
    "sqlalchemy.dialects.postgresql.psycopg", "httpcore", "jwt", "uvicorn.loops.auto", "uvicorn.loops.asyncio",
    "celery.app.control", "celery.app.events", "celery.app.log", "celery.backends.redis", "celery.concurrency.solo",
    "celery.concurrency.prefork", "celery.worker.autoscale", "celery.worker.components", "celery.worker.strategy",
)  # fmt: skip
_REQUEST = 1_048_576  # bytes
Request = dict[str, str | list[str] | dict[str, str]]


def load() -> None:
    """Import what the programs would import themselves."""
    for name in _LIBRARIES:
        import_module(name)
    for package in _PACKAGES:
        for module in pkgutil.walk_packages(import_module(package).__path__, f"{package}."):
            if not _NOT_LOADED.search(module.name):
                import_module(module.name)


def fill_caches() -> None:
    """Do the part of each start that depends on no setting, and whose result the libraries keep."""
    from starlette.routing import compile_path
    from typer.main import get_command

    from tocsin_api.operations import OPERATIONS
    from tocsin_cli.main import app

    get_command(app)
    for operation in OPERATIONS:
        compile_path(operation.path)


def serve(listener: socket.socket) -> Request:
    """Serve until the tests exit. In a forked child, return the request to run."""
    children: dict[int, socket.socket] = {}
    wake, woken = os.pipe()
    os.set_blocking(woken, False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.set_wakeup_fd(woken)
    parent = os.getppid()
    while True:
        waited: list[Any] = [listener, wake]
        ready, _, _ = select.select(waited, [], [], 1)
        if os.getppid() != parent:
            os._exit(0)
        if wake in ready:
            os.read(wake, 4096)
            _reap(children)
        if listener in ready:
            connection, _ = listener.accept()
            line, pipes, _, _ = socket.recv_fds(connection, _REQUEST, 2)
            pid = os.fork()
            if pid == 0:
                signal.set_wakeup_fd(-1)
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                for each in (listener, connection, *children.values()):
                    each.close()
                for descriptor in (wake, woken):
                    os.close(descriptor)
                _become(pipes)
                return dict(json.loads(line))
            for pipe in pipes:
                os.close(pipe)
            children[pid] = connection
            connection.sendall(f"{pid}\n".encode())


def _reap(children: dict[int, socket.socket]) -> None:
    with suppress(ChildProcessError):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            connection = children.pop(ended[0])
            with suppress(OSError):  # the client has disconnected
                connection.sendall(f"{os.waitstatus_to_exitcode(ended[1])}\n".encode())
            connection.close()


def _become(pipes: list[int]) -> None:
    """Give the child its own process group and standard streams."""
    os.setsid()
    nothing = os.open(os.devnull, os.O_RDONLY)
    for target, source in enumerate((nothing, *pipes)):
        os.dup2(source, target)
        os.close(source)


def run(request: Request) -> None:
    """Run the module as `python -m` does."""
    module, arguments, environment, directory = (
        request[key] for key in ("module", "arguments", "env", "cwd")
    )
    assert isinstance(module, str)
    assert isinstance(arguments, list)
    assert isinstance(environment, dict)
    assert isinstance(directory, str)
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(directory)
    random.seed()
    if environment.get("PYTHONUNBUFFERED") and isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    sys.path[:0] = [directory, *filter(None, environment.get("PYTHONPATH", "").split(os.pathsep))]
    reload(sys.modules["tocsin.runtime.crash_points"])
    sys.argv = [module, *arguments]
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    sys.path.pop(0)  # each child has its own directory
    gc.disable()
    load()
    fill_caches()
    gc.freeze()
    gc.enable()
    with socket.socket(socket.AF_UNIX) as made:
        made.bind(sys.argv[1])
        made.listen(64)
        print("ready", flush=True)
        child_request = serve(made)
    run(child_request)
