"""A team's Celery app whose tasks and entries use the options of `apply_async`."""

from __future__ import annotations

from datetime import date, datetime, timezone
from decimal import Decimal
from typing import Any
from uuid import UUID

from celery import Celery, Task, shared_task, signals
from celery.beat import BeatLazyFunc
from celery.schedules import crontab
from kombu import Exchange, Queue

app = Celery("shop", broker="memory://", backend="cache+memory://")
app.conf.update(
    timezone="Europe/Berlin",
    task_default_queue="work",
    task_default_priority=3,
    accept_content=["json", "pickle", "yaml"],
    task_queues=[
        Queue("work"),
        Queue("reports", Exchange("reports"), routing_key="report"),
        Queue("high", queue_arguments={"x-max-priority": 10}),
        Queue("slow"),
    ],
    task_routes={"shop.routed": {"queue": "slow", "priority": 1}, "media.*": {"queue": "high"}},
)


class TenantTask(Task):
    """Task class that adds a header to each message."""

    def apply_async(self, args: Any = None, kwargs: Any = None, **options: Any) -> Any:
        options["headers"] = {**(options.get("headers") or {}), "tenant": "acme"}
        return super().apply_async(args, kwargs, **options)


def _task(name: str, **options: Any) -> str:
    def work(*args: Any, **kwargs: Any) -> None:
        """Do nothing: only the message counts."""

    app.task(name=name, shared=False, **options)(work)
    return name


_task("shop.plain")
TASKS = {
    "task: queue": _task("shop.queue", queue="high"),
    "task: exchange": _task("shop.exchange", exchange="reports", routing_key="report"),
    "task: priority": _task("shop.priority", priority=7),
    "task: expires": _task("shop.expires", expires=50),
    "task: limits": _task("shop.limits", time_limit=33, soft_time_limit=22),
    "task: pickle": _task("shop.pickle", serializer="pickle"),
    "task: yaml": _task("shop.yaml", serializer="yaml"),
    "task: compression": _task("shop.compression", compression="gzip"),
    "task: transient": _task("shop.transient", delivery_mode=1),
    "task: no result": _task("shop.no_result", ignore_result=True),
    "task: class": _task("shop.class", base=TenantTask),
    "task: class and queue": _task("shop.class_queue", base=TenantTask, queue="high"),
    "task: bound": _task("shop.bound", bind=True),
    "task: typing off": _task("shop.untyped", typing=False),
    "task: retries": _task("shop.retries", max_retries=9, acks_late=True),
    "task: route": _task("shop.routed"),
    "task: route by pattern": _task("media.resize"),
    "task: all": _task("shop.all", queue="slow", priority=2, expires=90, time_limit=9, serializer="pickle"),
}


@shared_task(name="shop.shared", queue="high")
def shared() -> None:
    """Registered when the app is finalized."""


@signals.before_task_publish.connect
def _mark(sender: str, headers: dict[str, Any], **_: Any) -> None:
    # Signals are process-wide, and other tests in this process send tasks of other apps.
    names = {*app.tasks, *(entry["task"] for entry in app.conf.beat_schedule.values())}
    if sender in names and not sender.startswith("tocsin."):
        headers["marked"] = "by a signal"


OPTIONS: dict[str, dict[str, Any]] = {
    "queue": {"queue": "high"},
    "queue object": {"queue": Queue("slow")},
    "exchange": {"exchange": "reports", "routing_key": "report"},
    "exchange object": {"exchange": Exchange("reports"), "routing_key": "report"},
    "routing key": {"routing_key": "work"},
    "priority": {"priority": 9},
    "priority 0": {"priority": 0},
    "expires": {"expires": 15},
    "expires fraction": {"expires": 15.5},
    "expires instant": {"expires": datetime(2040, 1, 1, tzinfo=timezone.utc)},  # noqa: UP017
    "headers": {"headers": {"x-source": "beat", "x-list": [1, 2]}},
    "time limit": {"time_limit": 30},
    "soft time limit": {"soft_time_limit": 20},
    "ignore result": {"ignore_result": True},
    "serializer": {"serializer": "pickle"},
    "compression": {"compression": "gzip"},
    "retry off": {"retry": False},
    "retry policy": {"retry_policy": {"max_retries": 2}},
    "countdown": {"countdown": 30},
    "instant": {"eta": datetime(2040, 1, 1, tzinfo=timezone.utc)},  # noqa: UP017
    "link": {"link": app.signature("shop.plain", args=(1,))},
    "link error": {"link_error": [app.signature("shop.plain", args=("failed",))]},
    "shadow": {"shadow": "other name"},
    "transient": {"delivery_mode": 1},
    "parent": {"add_to_parent": False},
    "argsrepr": {"argsrepr": "(hidden)", "kwargsrepr": "{}"},
    "stamped": {"stamped_headers": ["team"], "team": "ops"},
}
ARGUMENTS: dict[str, dict[str, Any]] = {
    "none": {},
    "args": {"args": ("a", 1, 2.5, None, True)},
    "nested tuples": {"args": (("a", "b"), [("c",)])},
    "kwargs": {"kwargs": {"region": "eu", "countdown": 3, "queue": "x", "args": [1], "task_id": "t"}},
    "order of keys": {"kwargs": {"pear": 1, "fig": {"zz": 1, "a": 2}}},
    "large numbers": {"args": (2**70, 1e22, -0.0)},
    "number keys": {"kwargs": {"limits": {1: 2}}},
    "date": {"args": (date(2026, 5, 4), datetime(2026, 5, 4, 3, 2, tzinfo=timezone.utc))},  # noqa: UP017
    "uuid": {"args": (UUID(int=7),)},
    "decimal": {"kwargs": {"price": Decimal("1.10")}},
    "bytes": {"args": (b"\xff\x00",)},
    "lazy": {"args": (BeatLazyFunc(lambda: "evaluated"),)},
    "lazy keyword": {"kwargs": {"day": BeatLazyFunc(date, 2026, 5, 4)}},
    "text": {"args": ("ü\n\x00 'quoted' ${secret:a}",)},
}
NAMES = ["unregistered.task", "reports:daily", "reports/daily", "My Task", "задача", "shop.shared"]

SCHEDULE: dict[str, dict[str, Any]] = {
    **{name: {"task": task, "schedule": 10.0} for name, task in TASKS.items()},
    **{
        f"options: {name}": {"task": "shop.plain", "schedule": 10.0, "options": options}
        for name, options in OPTIONS.items()
    },
    **{
        f"arguments: {name}": {"task": "shop.untyped", "schedule": 10.0, **arguments}
        for name, arguments in ARGUMENTS.items()
    },
    **{f"name: {name}": {"task": name, "schedule": crontab(hour=4)} for name in NAMES},
    "options over the task's": {
        "task": "shop.all",
        "schedule": 10.0,
        "options": {"queue": "high", "priority": 8, "expires": 5, "time_limit": 1, "serializer": "json"},
    },
}
app.conf.beat_schedule = SCHEDULE


@app.on_after_finalize.connect
def _add(sender: Celery, **_: Any) -> None:
    sender.add_periodic_task(10.0, sender.tasks["shop.plain"].s("hello"), name="added")
    sender.add_periodic_task(10.0, sender.tasks["shop.plain"].s("hello").set(queue="high"), expires=10)
    sender.add_periodic_task(crontab(), sender.tasks["shop.plain"].si("immutable"), priority=4)
