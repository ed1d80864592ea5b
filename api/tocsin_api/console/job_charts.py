"""Data of the charts about jobs: bars of recent runs, durations, and results by day."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from datetime import date, datetime, time, timedelta
from statistics import median
from typing import Any

from tocsin.model.status import RunStatus
from tocsin_api.console.formats import Clock
from tocsin_api.routes.job_search import RECENT_RUNS

MIN_DAYS = 30  # the default retention of runs
_BAR_STEP = 5
_BAR_HEIGHT = 16
_MIN_BAR_HEIGHT = 4
_MIN_PERCENT = 3  # height of a run without a duration


def recent_bars(runs: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Return an SVG path for each status, with the latest run on the right, and a text for the same.

    The height of a bar is its duration. Failures have the full height, so they differ by more than colour.
    """
    longest = max((run["durationSec"] or 0 for run in runs), default=0) or 1
    paths: dict[str, str] = defaultdict(str)
    for age, run in enumerate(runs):
        height = _MIN_BAR_HEIGHT + round((_BAR_HEIGHT / 2) * (run["durationSec"] or 0) / longest)
        height = _BAR_HEIGHT if run["status"] == RunStatus.FAILED else height
        paths[run["status"]] += f"M{(RECENT_RUNS - 1 - age) * _BAR_STEP + 2} {_BAR_HEIGHT}v-{height}"
    return {"paths": paths, "text": _by_status(Counter(run["status"] for run in runs))}


def _by_status(counts: Counter[str]) -> str:
    return ", ".join(f"{count:,} {status}" for status, count in counts.most_common())


def durations(runs: Sequence[Mapping[str, Any]]) -> dict[str, Any] | None:
    """Return a bar for each run, oldest first, with its height in percent; None unless two runs have a duration."""
    seconds = [run["durationSec"] for run in runs if run["durationSec"] is not None]
    if len(seconds) < 2:
        return None
    longest = max(seconds)
    bars = [
        {"run": run, "height": max(round(100 * (run["durationSec"] or 0) / (longest or 1)), _MIN_PERCENT)}
        for run in reversed(runs)
    ]
    return {"bars": bars, "longest": longest, "median": median(seconds)}


def days(clock: Clock, summary: Mapping[str, Any] | None) -> list[dict[str, Any]]:
    """Return the results of each day up to today: MIN_DAYS, or more if older runs are stored.

    `summary`: runs by status and day; None if they could not be read.
    """
    counts: dict[date, Counter[str]] = defaultdict(Counter)
    for group in summary["items"] if summary else []:
        counts[date.fromisoformat(group["day"])][group["status"]] += group["count"]
    today = clock.now.astimezone(clock.zone).date()
    oldest = min(counts, default=today)
    first = min(oldest, today - timedelta(days=MIN_DAYS - 1))
    cells = []
    for day in (first + timedelta(days=n) for n in range((today - first).days + 1)):
        is_counted = summary is not None and (summary["complete"] or day > oldest)
        start, end = (datetime.combine(day + timedelta(days=n), time(), clock.zone) for n in (0, 1))
        text = _by_status(counts[day]) or ("no runs in the history" if is_counted else "not counted")
        cells.append(
            {
                "day": day,
                "start": start,
                "end": end,
                "level": _level(counts[day]),
                "text": text,
                "is_empty": is_counted and not counts[day].total(),
            }
        )
    return cells


def _level(counts: Counter[str]) -> str:
    """Return `good` only for a day with a success and no failure."""
    succeeded = counts[RunStatus.SUCCEEDED]
    failed = counts[RunStatus.FAILED]
    if failed:
        return "some" if succeeded > failed else "bad"
    return "good" if succeeded else "other" if counts else "none"
