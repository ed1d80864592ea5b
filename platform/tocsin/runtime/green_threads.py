"""Detection of gevent's and eventlet's monkey patches, with which tocsin's threads would block each other."""

from __future__ import annotations

import sys

from tocsin.errors import InvalidError, Problem

_CHECKS = {"gevent.monkey": "is_module_patched", "eventlet.patcher": "is_monkey_patched"}


def refuse_green_threads() -> None:
    """Raise InvalidError if threads or sockets of this process are patched."""
    for module, function in _CHECKS.items():
        is_patched = getattr(sys.modules.get(module), function, None)
        if is_patched is not None and any(map(is_patched, ("thread", "threading", "socket"))):
            library = module.partition(".")[0]
            problem = Problem(
                pointer="the Celery app",
                code="green_threads",
                detail=f"importing it applies the monkey patches of {library}, but tocsin needs real threads",
                fix=f"remove the call from the app; `celery worker -P {library}` applies the patches itself",
            )
            raise InvalidError([problem])
