"""Limit of open files of a worker process."""

from __future__ import annotations

import logging
import resource

from tocsin.config.settings import Settings
from tocsin.model.tasks.task_kinds import ACTIVITY, TASK_KINDS, slot_counts

logger = logging.getLogger(__name__)
FILES_PER_CALL = 2  # its socket, and an idle connection
FILES_PER_OTHER_SLOT = 4  # the pipes of a process, or the connections of a container or an activity
SPARE_FILES = 256  # broker, databases, logs, resolver
_MIN_SLOTS = 10


def fit_slots(settings: Settings) -> Settings:
    """Raise the limit to the need of all slots. If the hard limit is lower, return settings with fewer slots."""
    slots = slot_counts(settings)
    for_slots = sum(
        count * (FILES_PER_OTHER_SLOT if kind else FILES_PER_CALL) for kind, count in slots.items()
    )
    async_slots = settings.activity_slots - settings.workflow_slots if ACTIVITY in slots else 0
    needed = for_slots + async_slots * FILES_PER_CALL + SPARE_FILES
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= needed:
        return settings
    allowed = needed if hard == resource.RLIM_INFINITY else min(needed, hard)
    resource.setrlimit(resource.RLIMIT_NOFILE, (allowed, hard))
    if allowed == needed:
        return settings
    if settings.slots_per_target and settings.worker_slots > settings.slots_per_target:
        # The defaults shrink first, and without a warning.
        fitting = settings.worker_slots + (allowed - needed) // FILES_PER_CALL
        return fit_slots(
            settings.model_copy(update={"worker_slots": max(fitting, settings.slots_per_target)})
        )
    if async_slots:
        return fit_slots(settings.model_copy(update={"workflow_slots": settings.workflow_slots}))
    lowered = {
        TASK_KINDS[kind].slots if kind else "worker_slots": max(
            min(count, _MIN_SLOTS), count * (allowed - SPARE_FILES) // for_slots
        )
        for kind, count in slots.items()
    }
    logger.warning(
        "file_descriptors_short slots=%d needed=%d allowed=%d: this worker uses only %s;"
        " raise the limit (ulimit -Hn, or LimitNOFILE in its unit)",
        sum(slots.values()),
        needed,
        allowed,
        " and ".join(f"TOCSIN_{name.upper()}={count}" for name, count in lowered.items()),
    )
    return settings.model_copy(update=lowered)
