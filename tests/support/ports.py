"""TCP ports of the loopback interface for servers that cannot be given port 0.

Ports come from a range that the kernel never assigns automatically, to listeners or to outgoing connections. Each
port is reserved for the lifetime of this process by locking one byte of a file that all tests on the machine share.
The port is therefore still free when its server starts or restarts, even with concurrent tests.

Limitation: a program manually configured with a port in this range is detected only if it is listening when the
port is probed.
"""

from __future__ import annotations

import fcntl
import os
import random
import socket
import tempfile
from pathlib import Path

_FIRST, _LAST = 20_000, 32_000  # Linux assigns ports from 32,768: /proc/sys/net/ipv4/ip_local_port_range
_LOCKS = Path(tempfile.gettempdir()) / f"tocsin-test-ports-{os.getuid()}.lock"
_held: set[int] = set()  # a process does not see its own locks
_file = -1  # opened once and never closed: closing would release the locks


def reserve_port() -> int:
    """Reserve a free port for the lifetime of this process. Raises RuntimeError if there is none."""
    first = random.randrange(_FIRST, _LAST)
    candidates: list[int] = [*range(first, _LAST), *range(_FIRST, first)]
    for port in candidates:
        if port not in _held and _locked(port):
            _held.add(port)  # a port in use stays reserved too: the range is large enough
            if _free(port):
                return port
    raise RuntimeError(f"no port from {_FIRST} to {_LAST} is free")


def _locked(port: int) -> bool:
    global _file
    if _file < 0:
        _file = os.open(_LOCKS, os.O_CREAT | os.O_RDWR, 0o600)
    try:
        fcntl.lockf(_file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
    except BlockingIOError, PermissionError:  # POSIX allows either
        return False
    return True


def _free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True
