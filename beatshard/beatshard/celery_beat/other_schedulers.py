"""Warning at the start of beat about entries that another scheduler keeps, and that do not run here.

The stores of RedBeat and django-celery-beat are read in threads, so that one that does not respond delays nothing.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterator
from threading import Thread
from typing import Any

from celery.utils.imports import load_extension_class_names, symbol_by_name

from beatshard.celery_beat import redbeat
from beatshard.celery_beat.entries import CLEANUP, USE_LEASE

log = logging.getLogger(__name__)
REDBEAT = "redbeat"
DJANGO = "django-celery-beat"
_WAIT = 5.0  # seconds for reading a store
_OWN = ("celery.beat", "beatshard")  # modules of schedulers that keep no entries elsewhere


def warn(app: Any, app_name: str, *, django: bool) -> Thread:
    """Log a warning for each other scheduler that has enabled entries, in the thread that is returned.

    `django`: also for django-celery-beat.
    """
    thread = Thread(target=_warn, args=(app, app_name, django), name="other-schedulers", daemon=True)
    thread.start()
    return thread


def _warn(app: Any, app_name: str, django: bool) -> None:
    for scheduler in _schedulers(app):
        if scheduler == DJANGO:
            if not django:
                continue
            remedy = "start beat with -S beatshard.DjangoScheduler, which runs them"
        elif scheduler == REDBEAT:
            remedy = f"write them as job files with: tocsin import redbeat -A {app_name} jobs"
        else:
            remedy = f"{USE_LEASE}, which runs this class"
            if not django and is_django_scheduler(scheduler):
                log.warning(
                    "other_scheduler_ignored scheduler=%s: the tasks in the table run, but the code of this class "
                    "does not; %s",
                    scheduler,
                    remedy,
                )
                continue
        count = _count(app, scheduler)
        if count != 0:
            log.warning(
                "other_scheduler_ignored scheduler=%s entries=%s: its entries do not run; %s",
                scheduler,
                "unknown" if count is None else count,
                remedy,
            )


def scheduler_class(name: Any) -> Any:
    """Return the class for a value of `celery beat -S`. Raises ImportError, AttributeError, ValueError."""
    return symbol_by_name(name, aliases=dict(load_extension_class_names("celery.beat_schedulers")))


def is_django_scheduler(name: Any) -> bool:
    """Return whether a value of `celery beat -S` is the class of django-celery-beat or a subclass of it."""
    try:
        bases = scheduler_class(name).__mro__
    except Exception:  # of the project's module
        return False
    return any(base.__module__ == "django_celery_beat.schedulers" for base in bases)


def has_django_tasks() -> bool:
    """Return whether this process is a Django project with django-celery-beat."""
    registry = sys.modules.get("django.apps")
    return bool(registry and registry.apps.ready and registry.apps.is_installed("django_celery_beat"))


def _schedulers(app: Any) -> Iterator[str]:
    """Yield the schedulers for which the app is configured."""
    name = str(app.conf.beat_scheduler)
    if "redbeat" in name.lower() or redbeat.is_configured(app):
        yield REDBEAT
    if has_django_tasks():
        yield DJANGO
    if (
        "redbeat" not in name.lower()
        and name != "django"
        and not name.startswith((*_OWN, "django_celery_beat."))
    ):
        yield name


def _count(app: Any, scheduler: str) -> int | None:
    """Return the number of enabled entries that are not in `beat_schedule`; None if it cannot be read in time."""
    own = {*(app.conf.beat_schedule or {}), CLEANUP}
    counts: list[int] = []

    def read() -> None:
        try:
            counts.append(_in_redis(app, own) if scheduler == REDBEAT else _in_django(own))
        except Exception as error:  # any driver's
            log.info("other_scheduler_unreadable scheduler=%s error=%r", scheduler, error)

    if scheduler in (REDBEAT, DJANGO):
        reader = Thread(target=read, name="other-entries", daemon=True)
        reader.start()
        reader.join(_WAIT)
    return counts[0] if counts else None


def _in_redis(app: Any, own: set[str]) -> int:
    entries = redbeat.read(app, _WAIT)
    return sum(bool(entry.get("enabled", True)) for name, entry in entries.items() if name not in own)


def _in_django(own: set[str]) -> int:
    from django.db import connections
    from django_celery_beat.models import PeriodicTask

    try:
        return len(set(PeriodicTask.objects.filter(enabled=True).values_list("name", flat=True)) - own)
    finally:
        connections.close_all()
