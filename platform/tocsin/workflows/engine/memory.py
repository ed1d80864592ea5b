"""Estimate of the memory that the variables of a workflow use."""

from __future__ import annotations

import asyncio
import gc
import sys
from collections import deque
from collections.abc import Iterable
from logging import Logger
from types import CodeType, FrameType, FunctionType, ModuleType

from tocsin.workflows.engine.decisions import Decisions
from tocsin.workflows.engine.mailbox import Mailbox

MAX_OBJECTS = 5000
SAMPLE_SIZE = 32  # members that stand for all members of a container
_ENGINE = (asyncio.AbstractEventLoop, Decisions, Mailbox)
_SHARED = (type, ModuleType, FunctionType, CodeType, FrameType, Logger, *_ENGINE)


def reachable_bytes(roots: Iterable[object]) -> int:
    """Return the size of these objects and of those that they refer to, without code, modules and the engine."""
    pending: deque[tuple[object, float]] = deque([(list(roots), 1.0)])
    visited = set[int]()
    size = 0.0
    while pending and len(visited) < MAX_OBJECTS:
        value, weight = pending.popleft()
        if id(value) in visited or issubclass(type(value), _SHARED):
            continue
        visited.add(id(value))
        size += sys.getsizeof(value, 0) * weight
        members = gc.get_referents(value)
        # An odd step reaches both the keys and the values of a dict.
        step = len(members) // SAMPLE_SIZE | 1
        sample = members[::step]
        if step > 1 and len(set(map(id, sample))) > len(sample) // 2:  # repeated members exist only once
            weight *= step
        pending += ((member, weight) for member in sample)
    return int(size)
