"""Coordinator on ZooKeeper: ephemeral nodes record members and partition owners.

Protocol: one session is one identity. A tick sends a heartbeat; when nothing changes that is the only traffic. After
a watch has reported that members or owners changed, both are read again and the plan is computed anew. Released
partitions are given back first; then free assigned partitions are taken, many in one transaction. A partition whose
write had an unknown outcome is neither held nor taken until ZooKeeper has reported its owner.

A suspended connection invalidates the held partitions immediately (from kazoo's thread), and so do two thirds of the
granted session timeout without an answered heartbeat, measured on the monotonic clock from before it was sent: kazoo
notices a suspension late when the process was stopped or the network drops packets. A lost session ends the identity;
the next tick joins under a new name.

Weakness: deleting owner nodes manually can make two nodes hold a partition until the next tick; then the epoch in
Postgres decides. A server that hangs instead of failing is noticed after seven twelfths of the session timeout, which
may cost the session.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable
from dataclasses import replace

from kazoo.exceptions import NoAuthError, NoNodeError

from beatshard.coordination.coordinator import (
    AccessRefusedError,
    CoordinationError,
    new_identity,
    plan_ownership,
)
from beatshard.coordination.held_partitions import FENCE, HeldPartitions, View
from beatshard.coordination.zookeeper_session import ERRORS, Write, ZooKeeperSession, has_private_handshake
from tocsin.clock import monotonic
from tocsin.config.coordinator_address import ZooKeeperAddress
from tocsin.ids import PARTITIONS
from tocsin.library_versions import check_library_of

log = logging.getLogger(__name__)
_TICKS_PER_SESSION = 4


class ZooKeeperCoordinator(HeldPartitions):
    """Membership of one node."""

    def __init__(
        self,
        address: ZooKeeperAddress,
        *,
        lease: float,
        zone: str = "",
        auth: tuple[str, str] | None = None,
        next_auth: tuple[str, str] | None = None,
        clock: Callable[[], float] = monotonic,
    ) -> None:
        check_library_of("TOCSIN_COORDINATOR", "kazoo", has_private_names=has_private_handshake())
        super().__init__(clock)
        self._address = address
        self._lease = lease
        self._zone = zone
        self._auth = [pair for pair in (auth, next_auth) if pair]
        self._node_id = new_identity()
        self._session: ZooKeeperSession | None = None
        self._zones: dict[str, str] = {}
        # Used by the ticking thread only:
        self._held: set[int] = set()
        self._assigned: frozenset[int] = frozenset()
        self._owners: set[int] = set()
        self._unsettled: list[Write] = []

    @property
    def node_id(self) -> str:
        return self._node_id

    @property
    def tick_interval(self) -> float:
        session = self._session
        return min(self._lease, session.timeout if session else self._lease) / _TICKS_PER_SESSION

    @property
    def zones(self) -> dict[str, str]:
        """Return the zone of each live member that the last tick saw."""
        return dict(self._zones)

    def tick(self) -> None:
        try:
            if self._session is not None and self._session.lost:
                self._drop("the session ended")
            session = self._session or self._join()
            if not session.connected:
                raise CoordinationError(f"no connection to ZooKeeper at {','.join(self._address.hosts)}")
            self._round(session)
        except NoAuthError as error:
            raise self._refused() from error
        except NoNodeError as error:
            self._drop("the member's node in ZooKeeper was deleted")
            raise CoordinationError("the membership was lost; the node joins again") from error
        except ERRORS as error:
            raise self._unreachable(error) from error

    def has_members(self) -> bool:
        return bool(self._query(ZooKeeperSession.members))

    def claims(self) -> dict[str, frozenset[int]]:
        return self._query(ZooKeeperSession.claims)

    def _query[T](self, query: Callable[[ZooKeeperSession], T]) -> T:
        """Answer a question in a session of its own, without becoming a member."""
        session = self._new_session(lambda _: None)
        try:
            session.connect()
            return query(session)
        except NoAuthError as error:
            raise self._refused() from error
        except ERRORS as error:
            raise self._unreachable(error) from error
        finally:
            session.stop()

    def close(self) -> None:
        session = self._session
        self._session = None
        self._clear()
        if session is not None:
            session.stop()

    def _join(self) -> ZooKeeperSession:
        session = self._new_session(self._on_event)
        try:
            session.start(self._node_id, self._zone)
        except BaseException:
            session.stop()
            self._node_id = new_identity()  # the old one may have been written
            raise
        if session.timeout != self._lease:
            log.warning("session_timeout asked=%.1f granted=%.1f", self._lease, session.timeout)
        self._session = session
        return session

    def _refused(self) -> AccessRefusedError:
        return AccessRefusedError(
            f"ZooKeeper refuses access below {self._address.chroot}: set TOCSIN_ZOOKEEPER_AUTH to the "
            "user:password that created it"
        )

    def _unreachable(self, error: Exception) -> CoordinationError:
        text = str(error).strip() or type(error).__name__
        return CoordinationError(f"ZooKeeper at {','.join(self._address.hosts)}: {text}")

    def _new_session(self, on_event: Callable[[bool], None]) -> ZooKeeperSession:
        return ZooKeeperSession(self._address, auth=self._auth, timeout=self._lease, on_event=on_event)

    def _drop(self, reason: str) -> None:
        log.warning("membership_lost node=%s why=%s", self._node_id, reason)
        self.close()
        self._node_id = new_identity()
        self.changes.set()

    def _clear(self) -> None:
        self._forget()
        self._held.clear()
        self._owners.clear()
        self._unsettled.clear()
        self._assigned = frozenset()
        self._zones = {}

    def _on_event(self, doubt: bool) -> None:
        if doubt:
            self._doubt()
        self.changes.set()

    def _round(self, session: ZooKeeperSession) -> None:
        doubts = self._doubts
        sent = self._clock()
        deadline = session.heartbeat()
        valid_until = sent + session.timeout * FENCE
        self._publish(replace(self._view, valid_until=valid_until), doubts)
        self._resolve(session, deadline)
        self._give_back(session, deadline)
        if session.changed():
            self._read_cluster(session, deadline)
        self._take(session, deadline)
        view = View(
            partitions=frozenset(self._held),
            assigned=self._assigned,
            members=frozenset(self._zones),
            valid_until=valid_until,
        )
        self._publish(view, doubts)

    def _resolve(self, session: ZooKeeperSession, deadline: float) -> None:
        """Settle writes one by one, so that a slow node makes progress in each round.

        A response that only came late needs no reads, which could miss the deadline in every round.
        """
        for write in [write for write in self._unsettled if write.settled]:
            if write.done(deadline):
                owned = dict.fromkeys(write.partitions, write.is_take)
            else:
                owned = session.owned_by(self._node_id, write.partitions, deadline)
            for partition, is_held in owned.items():
                (self._held.add if is_held else self._held.discard)(partition)
            self._unsettled.remove(write)

    def _give_back(self, session: ZooKeeperSession, deadline: float) -> None:
        released = self._releasing() - self._in_flight()
        self._remove_released(released - self._held)
        for write in session.give_back(released & self._held):
            if self._settle(write, deadline):
                self._held.difference_update(write.partitions)
                self._remove_released(write.partitions)

    def _read_cluster(self, session: ZooKeeperSession, deadline: float) -> None:
        before = self._zones
        self._zones, self._owners = session.read(deadline)
        if self._node_id not in self._zones:
            raise NoNodeError
        self._held &= self._owners
        if self._zones != before:
            plan = plan_ownership(self._zones.keys(), range(PARTITIONS))
            self._assigned = frozenset(p for p, member in plan.items() if member == self._node_id)
            _log_members(before, self._zones)

    def _take(self, session: ZooKeeperSession, deadline: float) -> None:
        free = self._assigned - self._owners - self._held - self._in_flight()
        for write in session.take(self._node_id, free):
            if self._settle(write, deadline):
                self._held.update(write.partitions)

    def _settle(self, write: Write, deadline: float) -> bool:
        if write.done(deadline):
            return True
        self._unsettled.append(write)
        self.changes.set()
        return False

    def _in_flight(self) -> set[int]:
        return {p for write in self._unsettled for p in write.partitions}


def _log_members(before: dict[str, str], now: dict[str, str]) -> None:
    zones = Counter(now.values())
    shown = ",".join(f"{zone or '-'}:{count}" for zone, count in sorted(zones.items()))
    log.info("members_changed members=%d zones=%s", len(now), shown)
    for zone in set(before.values()) - zones.keys():
        log.warning("zone_lost zone=%s members=%d", zone or "-", list(before.values()).count(zone))
