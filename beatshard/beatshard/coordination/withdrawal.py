"""Decide whether a node stays a member while it cannot publish, or leaves its partitions to nodes that can.

Protocol: a node joins when it can publish. After GRACE seconds without the broker it leaves; other nodes acquire its
partitions and publish again what was not confirmed. When no node can publish, one must continue firing, so that
scheduled times are kept as queued runs in Postgres: so members leave one after the other, in the order of their
names, and the last one stays. A node outside joins again when it can publish, or when there is no member left.

Weakness: while no node can publish, a single node fires for all.
"""

from __future__ import annotations

import logging

from beatshard.coordination.coordinator import Coordinator

log = logging.getLogger(__name__)
GRACE = 10.0  # seconds; longer than a switch to another broker takes
ASK = 2.0  # seconds between two checks for live members
_FIRST_ASK = 1.0  # seconds until the first check; a publisher normally connects much faster


class Withdrawal:
    """Membership decision of one node; used by the ticking thread. Times are monotonic seconds."""

    def __init__(self, now: float) -> None:
        self.outside = True
        self._disconnected_since: float | None = None
        self._check_at = now + _FIRST_ASK
        self._reported: bool | None = None  # value of `outside` at the last warning

    def takes_part(self, coordinator: Coordinator, can_publish: bool, now: float) -> bool:
        """Return whether to tick the coordinator now; leave it when the grace period is over.

        Raises CoordinationError.
        """
        if can_publish:
            self.outside = False
            self._disconnected_since = None
            self._reported = None
            return True
        if self._disconnected_since is None:
            self._disconnected_since = now
        disconnected = now - self._disconnected_since
        if self.outside:
            if now >= self._check_at:
                self.outside = coordinator.has_members()
                self._check_at = now + ASK
        elif disconnected >= GRACE * leave_factor(coordinator.members(), coordinator.node_id):
            log.warning(
                "beat_withdraws seconds_without_broker=%.0f: other nodes take its partitions", disconnected
            )
            coordinator.close()
            self.outside = True
            self._check_at = now + ASK
            return False
        if disconnected >= GRACE:  # on a busy machine, the first connection takes seconds
            self._report(coordinator)
        return not self.outside

    def _report(self, coordinator: Coordinator) -> None:
        if self._reported == self.outside:
            return
        if self.outside:
            log.warning("beat_waits: this node cannot publish, and other nodes fire its schedules")
        elif coordinator.members() - {coordinator.node_id}:
            return
        else:
            log.warning("beat_fires_without_broker: no other node is live; runs wait in the database")
        self._reported = self.outside


def leave_factor(members: frozenset[str], me: str) -> float:
    """Return after how many grace periods this member leaves; infinity when it is the only one."""
    return sorted(members).index(me) + 1 if len(members) > 1 and me in members else float("inf")
