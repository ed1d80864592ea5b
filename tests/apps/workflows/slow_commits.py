"""Delays between the statements of a workflow task and its commit, in which nodes and clients see the old rows.

A worker gets them through TOCSIN_WORKFLOWS. Some commits are slow by chance, and others until a timer has expired.
"""

import os
import random

from tocsin.clock import now
from tocsin.store.workflows import task_writes

CHANCE = 0.1
DELAY = 0.3  # seconds, in which a node finds a due trigger
MAX_TIMER_SECONDS = 1.0
_chance = random.Random(os.environ["FAULT_SEED"])
_store = task_writes.store


def _delay(workflow_tasks):
    timers = [
        task.wake_at for task in workflow_tasks if task.wake_at and task.wake_at == task.previous_wake_at
    ]
    if timers and 0 < (remaining := (min(timers) - now()).total_seconds()) < MAX_TIMER_SECONDS:
        return remaining + DELAY
    return DELAY if _chance.random() < CHANCE else 0


async def _slow_store(conn, keys, workflow_tasks, *arguments):
    stored = await _store(conn, keys, workflow_tasks, *arguments)
    await conn.execute("SELECT pg_sleep(%s)", (float(_delay(workflow_tasks)),))
    return stored


task_writes.store = _slow_store
