"""The project's Celery app; its task writes each run into a file."""

from __future__ import annotations

import json
import os
import time
from typing import Any

from celery import Celery

app = Celery("site", broker=os.environ.get("SITE_BROKER", "memory://"))
app.conf.update(
    task_ignore_result=True,
    result_expires=None,  # no entry that cleans up results
    timezone="Europe/Berlin",
    task_default_queue="site-work",
    broker_connection_retry_on_startup=True,
    worker_hijack_root_logger=True,
)


@app.task(name="site.note", bind=True)
def note(self: Any, *args: Any, **kwargs: Any) -> None:
    """Write the run's ID and arguments."""
    line = json.dumps({"id": self.request.id, "args": args, "kwargs": kwargs, "at": time.time()})
    with open(os.environ["SITE_LOG"], "a") as file:
        file.write(line + "\n")
    print(f"noted {' '.join(args)} {self.request.id}", flush=True)
