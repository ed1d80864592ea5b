"""Check of a project before it replaces celery beat: the scheduler that it needs, and all that will differ."""

from __future__ import annotations

import sys
from dataclasses import dataclass
from importlib.util import find_spec
from typing import Any

from celery import Celery

from beatshard.celery_beat.comparison import ComparedEntry, Comparison
from beatshard.celery_beat.entries import USE_LEASE, EntryError
from beatshard.celery_beat.other_schedulers import has_django_tasks, is_django_scheduler, scheduler_class
from beatshard.celery_beat.redbeat import StoreError
from beatshard.celery_beat.scheduler import settings_of, zone_of
from tocsin import clock
from tocsin.errors import TocsinError
from tocsin.runtime.green_threads import refuse_green_threads

_HOOKS = {
    "track": "_tocsin_tracker",
    "delay": "_tocsin_delay",
}  # with the attribute that each adds to its app
_KNOWN = ("celery.beat", "django_celery_beat.schedulers")  # modules of the classes that tocsin replaces


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """Result of the check. `obstacles` need a change before the switch, `notes` may not."""

    zone: str
    entries: list[ComparedEntry]
    obstacles: list[str]
    notes: list[str]


def plan(app: Any, scheduler: str) -> Plan:
    """Check an app that uses this value of `celery beat -S`, or its own default. Raises StoreError."""
    scheduler = scheduler or app.conf.beat_scheduler
    try:
        module, zone = scheduler_class(scheduler).__module__, zone_of(app)
    except EntryError as error:
        raise StoreError(*error.reasons[0].split("; ", 1)) from None
    except Exception as error:  # of the project's module
        raise StoreError(
            f"{scheduler} cannot be imported: {error!r}", "name it as for celery beat -S"
        ) from None
    is_default = scheduler == "celery.beat:PersistentScheduler" or module.startswith("beatshard.")
    is_django = is_django_scheduler(scheduler) or (is_default and has_django_tasks())
    comparison = Comparison(app=app, zone=zone, now=clock.now().replace(microsecond=0))
    obstacles = []
    notes = []
    if not is_default and module not in _KNOWN:
        obstacles.append(f"the code of {scheduler} is not compared, and runs only if you {USE_LEASE}")
    try:
        refuse_green_threads()
        if settings_of(app, needs_database=False).celery_task_id == "run":
            notes.append("task IDs become run IDs; TOCSIN_CELERY_TASK_ID=uuid keeps UUIDs")
    except TocsinError as error:
        obstacles.append(f"beat would not start: {error}")
    if "django.db.backends.postgresql.base" in sys.modules and find_spec("psycopg2") is not None:
        notes.append("Django uses psycopg 3, which tocsin installs, instead of psycopg2 in this environment")
    notes += _apps_without_hooks(app)
    notes.append(f"compared with -S beatshard.{'DjangoScheduler' if is_django else 'Scheduler'}")
    compared = _of_rows(comparison) if is_django else comparison.of_entries()
    return Plan(zone=zone, entries=compared, obstacles=obstacles, notes=notes)


def _apps_without_hooks(app: Any) -> list[str]:
    """Return a note for each other `Celery()` object of the project that lacks a hook of this one."""
    hooks = [hook for hook, attribute in _HOOKS.items() if hasattr(app, attribute)]
    places: dict[Any, str] = {}
    for module_name, module in list(sys.modules.items()):
        for name, value in list(getattr(module, "__dict__", {}).items()):
            if issubclass(type(value), Celery) and not module_name.startswith("celery."):
                places.setdefault(value, f"{module_name}.{name}")
    return [
        f"{place} is another Celery object, and its tasks bypass tocsin: call tocsin_track.{hook}(…) for it too"
        for other, place in places.items()
        for hook in hooks
        if not hasattr(other, _HOOKS[hook])
    ]


def _of_rows(comparison: Comparison) -> list[ComparedEntry]:
    from django.db import Error

    from beatshard.celery_beat.django_comparison import of_rows

    try:
        return of_rows(comparison)
    except Error as error:
        raise StoreError(
            f"Django's database: {error}", "check DATABASES, and run manage.py migrate"
        ) from error
