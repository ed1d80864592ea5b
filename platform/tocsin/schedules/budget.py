"""Limit for the work that one request may spend on evaluating schedules.

    with step_budget(MAX_STEPS):
        next_after(schedule, instant)      # raises StepLimitError when the steps are used up

A step is about one search for a next time, which takes a few microseconds. Outside of `step_budget` there is no
limit: nodes and workers must evaluate every stored schedule.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from tocsin.errors import TocsinError

MAX_STEPS = 500_000  # per request


class StepLimitError(TocsinError):
    """Evaluation of schedules that needs more steps than its budget has."""

    code = "too_many_steps"


@dataclass(slots=True)
class Budget:
    """Allowed and used steps."""

    limit: int
    used: int = 0


_budget: ContextVar[Budget | None] = ContextVar("schedule_budget", default=None)


@contextmanager
def step_budget(limit: int) -> Iterator[Budget]:
    """Limit the steps of all evaluations in this block."""
    budget = Budget(limit)
    token = _budget.set(budget)
    try:
        yield budget
    finally:
        _budget.reset(token)


def spend(steps: int) -> None:
    """Count steps against the current budget, if there is one. Raises StepLimitError."""
    if (budget := _budget.get()) is not None:
        budget.used += steps
        if budget.used > budget.limit:
            raise StepLimitError(f"evaluating the schedules takes more than {budget.limit:,} steps")
