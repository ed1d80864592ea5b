"""Comparison of a receiver's log with the expected runs."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from uuid import UUID

from tocsin.ids import parse_run_id


def check_each_second_ran_once(run_ids: Iterable[str]) -> None:
    """Assert that jobs due every second have no missing or duplicate run between their first and last."""
    seconds: dict[UUID, list[int]] = defaultdict(list)
    for run_id in run_ids:
        key = parse_run_id(run_id)
        assert key is not None
        seconds[key.job_id].append(key.scheduled_us // 1_000_000)
    for job_seconds in seconds.values():
        assert max(Counter(job_seconds).values()) == 1, "a scheduled time ran twice"
        assert sorted(job_seconds) == list(range(min(job_seconds), max(job_seconds) + 1)), (
            "a scheduled time is missing"
        )
