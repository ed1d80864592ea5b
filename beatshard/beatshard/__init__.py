"""Sharded beat: partitions, fencing, firing, publishing, and recovery of lost runs.

`beatshard.Scheduler` is for `celery beat -S beatshard.Scheduler`. `beatshard.DjangoScheduler` is the same for the
tasks of django-celery-beat, `beatshard.LeaseScheduler` for any other scheduler class. Each is imported at its
first use.
"""

from __future__ import annotations

from typing import Any

import tocsin  # noqa: F401  (explains the modules that tocsin-client lacks)


def __getattr__(name: str) -> Any:
    if name == "Scheduler":
        from beatshard.celery_beat.scheduler import Scheduler

        return Scheduler
    if name == "DjangoScheduler":
        from beatshard.celery_beat.django_scheduler import DjangoScheduler

        return DjangoScheduler
    if name == "LeaseScheduler":
        from beatshard.celery_beat.lease_scheduler import LeaseScheduler

        return LeaseScheduler
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
