"""Celery app of `beats.py`, with BENCH_ENTRIES entries that are due in the minute BENCH_MINUTE of each hour.

With BENCH_DJANGO_URL, the entries are rows of django-celery-beat, which `python beat_app.py` creates. Otherwise that
command sends the tasks in a loop, and prints the seconds.
"""

from __future__ import annotations

import os
import time
from urllib.parse import urlsplit

from celery import Celery
from celery.schedules import crontab

ENTRIES, MINUTE = range(int(os.environ["BENCH_ENTRIES"])), os.environ["BENCH_MINUTE"]
DJANGO_URL = os.environ.get("BENCH_DJANGO_URL")

app = Celery("shop", broker=os.environ["BENCH_BROKER"])
app.conf.redbeat_redis_url = os.environ["BENCH_REDIS"]
if DJANGO_URL:
    import django
    from django.conf import settings

    address = urlsplit(DJANGO_URL)
    database = {
        "ENGINE": "django.db.backends.postgresql", "NAME": address.path[1:], "HOST": address.hostname,
        "PORT": address.port, "USER": address.username, "PASSWORD": address.password,
    }  # fmt: skip
    settings.configure(
        INSTALLED_APPS=["django_celery_beat"], DATABASES={"default": database}, TIME_ZONE="UTC"
    )
    django.setup()
else:
    app.conf.beat_schedule = {
        f"sync-{tenant}": {"task": "shop.sync", "schedule": crontab(minute=MINUTE), "args": [tenant]}
        for tenant in ENTRIES
    }


@app.task(name="shop.sync")  # type: ignore[untyped-decorator]
def sync(tenant: int) -> None:
    """Do nothing: no Celery worker runs."""


def _create_rows() -> None:
    from django.core.management import call_command
    from django_celery_beat.models import CrontabSchedule, PeriodicTask

    call_command("migrate", verbosity=0)
    schedule = CrontabSchedule.objects.create(minute=MINUTE)
    PeriodicTask.objects.bulk_create(
        PeriodicTask(name=f"sync-{tenant}", task="shop.sync", crontab=schedule, args=f"[{tenant}]")
        for tenant in ENTRIES
    )


def _send_in_loop() -> float:
    sync.apply_async([0])  # connects
    began = time.perf_counter()
    for tenant in ENTRIES:
        sync.apply_async([tenant])
    return time.perf_counter() - began


if __name__ == "__main__":
    if DJANGO_URL:
        _create_rows()
    else:
        print(_send_in_loop())
