"""Celery app whose only task appends a byte to a file, so that the file's size counts the executed tasks.

The worker prefetches many messages: with Celery's default of four per process, the benchmark would measure the round
trip to the broker.
"""

from __future__ import annotations

import os

from celery import Celery

app = Celery("peer_celery", broker=os.environ["PEER_BROKER"])
app.conf.update(worker_prefetch_multiplier=250, task_ignore_result=True, worker_hijack_root_logger=False)
_FILE = os.open(os.environ["PEER_FILE"], os.O_APPEND | os.O_CREAT | os.O_WRONLY)


@app.task(name="noop")  # type: ignore[untyped-decorator]
def noop() -> None:
    """Append one byte to the file."""
    os.write(_FILE, b".")
