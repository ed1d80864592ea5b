"""Bundles: several runs in one message, because a message costs node, broker and worker more than a claim."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from beatshard.publishing.encoding import queue_of
from tocsin.model.tasks.task_kinds import OWN_QUEUES
from tocsin.store.triggers.partitions import QueuedRun

MAX_RUNS = 16  # in one message; a worker receives up to this many times its prefetch count
MIN_MESSAGES = 8  # for the runs of one queue, so that several workers share them


class Message(NamedTuple):
    """Runs of one kind of task, and their queue."""

    queue: str
    runs: Sequence[QueuedRun]


def messages_of(runs: Sequence[QueuedRun], spread: int) -> list[Message]:
    """Return the messages for these runs; their queues keep the order of their first runs.

    Kinds with queues of their own have few slots and long runs, so each of their runs can go to another worker.
    """
    groups: dict[tuple[str, str], list[QueuedRun]] = defaultdict(list)
    for run in runs:
        groups[queue_of(run, spread), run.task_kind].append(run)
    messages = []
    for (queue, kind), group in groups.items():
        size = 1 if kind in OWN_QUEUES else min(MAX_RUNS, len(group) // MIN_MESSAGES or 1)
        messages += [Message(queue, group[first : first + size]) for first in range(0, len(group), size)]
    return messages
