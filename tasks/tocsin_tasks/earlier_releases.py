"""Support for the workflows that workers of earlier releases have left.

Each function names the release that it serves. The rules for replays are in `tocsin.workflows.history.rules`.
"""

from __future__ import annotations

from collections.abc import Sequence

from tocsin.store.attempts.records import Claimed
from tocsin.workflows.history.events import Event, Kind


def may_have_begun(claimed: Claimed) -> bool:
    """Return whether a workflow without a history may have executed activities.

    Workers up to 0.2.0 start activities before they store anything, so the death of one leaves no record of them.
    """
    return claimed.deaths > 0


def cancellations_before_retry(history: Sequence[Event]) -> list[Event]:
    """Return the cancellations of a failed attempt for which a release up to 0.3.0 has planned another one."""
    return [event for event in history if event.kind is Kind.CANCEL and "retryAt" in history[-1].data]
