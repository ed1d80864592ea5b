"""Hooks of a Celery app: `track(app)` reports what happens to its tasks, and `delay(app)` stores delayed tasks.

tocsin-track installs this folder as `tocsin_track`. It therefore needs only Celery and the standard library, and
its modules import each other by relative names.
"""

from __future__ import annotations

from datetime import timedelta
from typing import Any


def track(app: Any) -> Any:
    """Report to tocsin how the tasks end that it sent with `completion: callback`. Returns the app.

    Call it where the app is made. Further calls for the same app change nothing.
    """
    if getattr(app, "_tocsin_tracker", None) is None:
        from .tracker import install  # it imports Celery

        app._tocsin_tracker = install()
    return app


def delay(app: Any, *, after: float | timedelta = 60, team: str | None = None) -> Any:
    """Let tocsin store the app's tasks with `eta` or `countdown` until their time. Returns the app.

    Delays shorter than `after` seconds stay with Celery. `team` owns the tasks; the default is the nodes'
    TOCSIN_NAMESPACE. Call it where the app is made.
    """
    from .delayed import install  # it imports Celery

    install(app, after, team)
    return app
