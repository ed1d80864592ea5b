"""Named crash points at which tests kill or stop this process. Without the environment variable they do nothing.

`TOCSIN_CRASH_AT=after-commit-before-publish:3` kills the process at the third pass of that point;
`TOCSIN_CRASH_AT=before-firing:3:STOP` stops it there, as by SIGSTOP, until SIGCONT.
"""

from __future__ import annotations

import os
import signal
import threading

POINTS = (
    "before-firing",
    "after-commit-before-publish",
    "after-publish-before-confirm",
    "after-confirm-before-watermark",
    "events-stored",  # a node that has added events to the notices, and not yet deleted them
    "before-notice",  # a node that has named the run of a message
    # a node with delayed tasks
    "delayed-received",
    "delayed-stored",
    "delayed-claimed",
    "delayed-confirmed",
    # the API in a group commit
    "batch-prepared",
    "batch-committed",
    # `tocsin cluster shard move`: before and after the copy, before and after the switch
    "move-past-copied",
    "move-fenced",
    "move-copied",
    "move-switched",
    "move-opened",
    # a worker in a workflow task
    "step-begun",
    "step-replayed",
    "step-answered",
    "step-written",
    "step-handed-over",
    "part-stored",
    "step-ended",
    # a worker in an activity
    "activity-begun",
    "activity-returned",
    "attempt-written",
)

_lock = threading.Lock()
_name, _nth, _how = [*os.environ.get("TOCSIN_CRASH_AT", "").split(":"), "", ""][:3]
_left = int(_nth or 1)


def point(name: str) -> None:
    """Kill or stop the process here if the environment requests it."""
    global _left
    if name != _name:
        return
    with _lock:
        _left -= 1
        if _left == 0:
            # Sent to this thread: another thread may handle a signal to the process milliseconds later, and this
            # thread would continue past the point.
            signal.pthread_kill(threading.get_ident(), signal.SIGSTOP if _how == "STOP" else signal.SIGKILL)
