"""Threads that a process cannot work without. `/livez` fails once one of them has ended with an exception."""

from __future__ import annotations

import logging
import threading

log = logging.getLogger(__name__)
_failures: list[str] = []


class WatchedThread(threading.Thread):
    """Thread whose failure is logged and reported by `failed_threads`."""

    def run(self) -> None:
        """Run the target, and record its exception."""
        try:
            super().run()
        except BaseException as error:
            _failures.append(f"the thread {self.name} has ended with {type(error).__name__}")
            log.critical("thread_failed thread=%s: restart this process", self.name, exc_info=error)


def failed_threads() -> list[str]:
    """Return a description of each watched thread that has failed in this process."""
    return list(_failures)
