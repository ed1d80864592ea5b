"""Worker: claims runs, executes them and stores their results.

`celery -A tocsin_tasks worker` works, too: the attribute `celery` is an app configured by the environment.
`tocsin_tasks.track(app)` and `delay(app)` are for your own Celery app: see `celery_tasks.tracking`.
"""

from __future__ import annotations

from typing import Any

import tocsin  # noqa: F401  (explains the modules that tocsin-client lacks)
from tocsin_tasks.celery_tasks.tracking import delay as delay
from tocsin_tasks.celery_tasks.tracking import track as track


def __getattr__(name: str) -> Any:
    """Create the Celery app on first use."""
    if name == "celery":
        from tocsin_tasks.app import __getattr__ as app_attribute

        return app_attribute(name)
    raise AttributeError(name)
