"""Small process between tocsin and a server that it started, so that the server never outlives tocsin.

Protocol: runs as a script with one JSON argument (see `Spec`). It prints the server's process ID on a separate line,
then waits for the first of: end of file on standard input, the end of the parent process, SIGTERM, or the end of the
server. It then stops the server with the given signals in turn, deletes the given directory and exits with the
server's code.

It runs in its own session, so Ctrl-C in a terminal only reaches the parent. It only imports the standard library, so
that it starts in about 20 ms without site-packages (`python -I -S`).

Weakness: only Linux can tie the server to the supervisor (PR_SET_PDEATHSIG). On other systems a supervisor that is
killed with SIGKILL leaves its server running until the next start with the same directory finds it.
"""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import selectors
import shutil
import signal
import subprocess
import sys
from typing import NoReturn, TypedDict

_PR_SET_PDEATHSIG = 1
_PR_SET_KEEPCAPS = 8
_PR_SET_SECUREBITS = 28
_NO_SETUID_FIXUP = 1 << 2
_PR_CAP_AMBIENT = 47
_PR_CAP_AMBIENT_RAISE = 2
_CAP_DAC_OVERRIDE = 1
_CAPABILITY_VERSION_3 = 0x20080522
_LAST_WAIT_SECONDS = 10
_PARENT_CHECK_SECONDS = 0.5


class Spec(TypedDict):
    """Server to run, and how to stop it."""

    command: list[str]
    log: str  # the server's stdout and stderr are appended here
    stop: list[tuple[str, float]]  # signal name, seconds to wait for the end after it; SIGKILL comes last
    death_signal: str  # signal that the kernel sends to the server when the supervisor dies
    run_as: tuple[int, int] | None  # uid and gid, for a server that refuses to run as root
    parent: int
    remove: str | None  # directory to delete when the server is no longer needed
    keep_fds: list[int]  # inherited by the server: a lock that lasts as long as any of its processes


def main() -> NoReturn:
    """Run the server until it ends or is no longer needed."""
    spec: Spec = json.loads(sys.argv[1])
    wake, waker = os.pipe()
    os.set_blocking(waker, False)
    for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGCHLD):
        signal.signal(number, lambda *_: None)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.set_wakeup_fd(waker)
    server = _spawn(spec)
    sys.stdout.write(f"{server.pid}\n")
    sys.stdout.flush()
    no_longer_needed = _wait_for_end(server, wake, spec["parent"])
    code = _stop(server, spec["stop"])
    if no_longer_needed and spec["remove"]:
        shutil.rmtree(spec["remove"], ignore_errors=True)
    sys.exit(code if code >= 0 else 128 - code)


def _spawn(spec: Spec) -> subprocess.Popen[bytes]:
    def prepare() -> None:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        if spec["run_as"] is not None:
            become(*spec["run_as"])
        if sys.platform == "linux":  # after the change of user, which clears it
            ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, getattr(signal, spec["death_signal"]), 0, 0, 0)

    with open(spec["log"], "ab") as log:
        return subprocess.Popen(
            spec["command"],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            cwd="/",
            start_new_session=True,
            pass_fds=spec["keep_fds"],
            preexec_fn=prepare,  # noqa: PLW1509 - the supervisor has one thread
        )


def become(uid: int, gid: int) -> None:
    """Change from root to `uid`, but keep the permission to pass directories that only root may enter.

    PostgreSQL refuses the user ID 0. Interpreters and data are often below a home directory with mode 0700, so the
    process keeps CAP_DAC_OVERRIDE if the kernel allows it. No user is added and no mode is changed.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    on_linux = sys.platform == "linux"
    if on_linux:
        libc.prctl(_PR_SET_KEEPCAPS, 1, 0, 0, 0)
        # Without this, access(2) ignores the capability, and initdb uses it to check whether it may run postgres.
        libc.prctl(_PR_SET_SECUREBITS, _NO_SETUID_FIXUP, 0, 0, 0)
    os.setgroups([])
    os.setgid(gid)
    os.setuid(uid)
    if on_linux:
        bit = 1 << _CAP_DAC_OVERRIDE
        header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
        data = (ctypes.c_uint32 * 6)(bit, bit, bit, 0, 0, 0)
        if libc.capset(header, data) == 0:
            libc.prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, _CAP_DAC_OVERRIDE, 0, 0)


def _wait_for_end(server: subprocess.Popen[bytes], wake: int, parent: int) -> bool:
    """Return True when the server is no longer needed, False when it ended by itself."""
    with selectors.DefaultSelector() as selector:
        selector.register(sys.stdin.fileno(), selectors.EVENT_READ, "stop")
        selector.register(wake, selectors.EVENT_READ, "signal")
        # A forked sibling may keep standard input open, so the parent is watched as well.
        while os.getppid() == parent:
            keys = {key.data for key, _ in selector.select(_PARENT_CHECK_SECONDS)}
            if "stop" in keys or (keys and signal.SIGTERM in os.read(wake, 1024)):
                return True
            if server.poll() is not None:
                return False
    return True


def _stop(server: subprocess.Popen[bytes], steps: list[tuple[str, float]]) -> int:
    for name, seconds in steps:
        if server.poll() is not None:
            break
        server.send_signal(getattr(signal, name))
        with contextlib.suppress(subprocess.TimeoutExpired):
            server.wait(seconds)
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(server.pid, signal.SIGKILL)
    return server.wait(_LAST_WAIT_SECONDS)


if __name__ == "__main__":
    main()
