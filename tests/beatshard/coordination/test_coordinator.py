"""The coordinator's contract, for each implementation: no partition is held twice, and none stays without a holder.

The harness makes members, kills them and moves their clocks; another implementation adds a harness of its own.
"""

from __future__ import annotations

import random
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Protocol

import pytest
from kazoo.client import KazooClient
from kazoo.handlers.threading import KazooTimeoutError

from beatshard.coordination.coordinator import CoordinationError, Coordinator
from beatshard.coordination.postgres import PostgresCoordinator
from beatshard.coordination.withdrawal import Withdrawal
from beatshard.coordination.zookeeper import ZooKeeperCoordinator
from tocsin.config.coordinator_address import parse_coordinator
from tocsin.ids import PARTITIONS
from tocsin.store.shards import connect

pytestmark = pytest.mark.integration

ALL = frozenset(range(PARTITIONS))
LEASE = 60.0  # long, so that only the harness ends a lease, never a slow test


class Harness(Protocol):
    """Factory for members of one cluster, each with its own test-controlled clock."""

    clocks: dict[Coordinator, float]

    def member(self) -> Coordinator: ...

    def unreachable(self) -> Coordinator:
        """Return a member whose service is unreachable."""

    def expire(self, member: Coordinator) -> None:
        """Expire the member's lease, both on its own clock and in the service."""

    def close(self) -> None: ...


class Clocks:
    """Per-member clocks, each at 0 until a test advances it."""

    def __init__(self) -> None:
        self.clocks: dict[Coordinator, float] = {}

    def made(self, make: Callable[[Callable[[], float]], Coordinator]) -> Coordinator:
        made: list[Coordinator] = []
        coordinator = make(lambda: self.clocks.get(made[0], 0.0) if made else 0.0)
        made.append(coordinator)
        self.clocks[coordinator] = 0.0
        return coordinator


class PgHarness(Clocks):
    """Members on Postgres leases. A dead member's row is set to expired, as time would have done."""

    def __init__(self, url: str) -> None:
        super().__init__()
        self._url = url
        self._admin = connect(url)

    def member(self) -> Coordinator:
        return self.made(
            lambda clock: PostgresCoordinator(lambda: connect(self._url), lease=LEASE, clock=clock)
        )

    def unreachable(self) -> Coordinator:
        return PostgresCoordinator(lambda: connect("postgresql://127.0.0.1:1/none"), lease=LEASE)

    def expire(self, member: Coordinator) -> None:
        self.clocks[member] += LEASE
        self._admin.execute(
            "UPDATE nodes SET expires_at = clock_timestamp() - interval '1 s' WHERE node_id = %s",
            (member.node_id,),
        )

    def close(self) -> None:
        for member in self.clocks:
            member.close()
        self._admin.close()


class ZkHarness(Clocks):
    """Members on ZooKeeper. A dead member's session is ended by a second client that takes it over."""

    def __init__(self, coordinator: str) -> None:
        super().__init__()
        address = parse_coordinator(coordinator)
        assert address is not None
        self._address = address

    def member(self) -> Coordinator:
        return self.made(lambda clock: ZooKeeperCoordinator(self._address, lease=LEASE, clock=clock))

    def unreachable(self) -> Coordinator:
        address = parse_coordinator("zookeeper://127.0.0.1:1/none")
        assert address is not None
        return ZooKeeperCoordinator(address, lease=LEASE)

    def expire(self, member: Coordinator) -> None:
        self.clocks[member] += LEASE
        assert isinstance(member, ZooKeeperCoordinator)
        if member._session is None or member._session.lost:
            return
        client = member._session._client
        lost = threading.Event()
        client.add_listener(lambda state: lost.set() if state == "LOST" else None)
        # The member reconnects when a second client takes its session, which may disconnect that client before it
        # ends the session.
        for _ in range(20):
            twin = KazooClient(",".join(self._address.hosts), client_id=client.client_id)
            with suppress(KazooTimeoutError):
                twin.start()
            twin.stop()
            twin.close()
            if lost.wait(3.0):
                return
        raise AssertionError("the member did not hear that its session has ended")

    def close(self) -> None:
        for member in self.clocks:
            member.close()


@pytest.fixture(params=["postgres", "zookeeper"])
def harness(request: pytest.FixtureRequest) -> Iterator[Harness]:
    harness: Harness
    if request.param == "postgres":
        harness = PgHarness(request.getfixturevalue("database_url"))
    else:
        harness = ZkHarness(request.getfixturevalue("zookeeper"))
    yield harness
    harness.close()


def settle(*members: Coordinator, rounds: int = 4) -> None:
    """Tick all members and release moving partitions until the assignment is stable."""
    for _ in range(rounds):
        for member in members:
            member.tick()
            member.release(member.surplus())


def test_first_member_holds_everything(harness: Harness) -> None:
    member = harness.member()
    assert member.held() == frozenset()
    member.tick()
    assert member.held() == ALL
    assert member.surplus() == frozenset()
    assert member.members() == {member.node_id}


@pytest.mark.slow
def test_second_member_gets_its_share_only_after_the_release(harness: Harness) -> None:
    first, second = harness.member(), harness.member()
    first.tick()
    second.tick()
    assert second.held() == frozenset(), "nothing is taken from a live holder"
    first.tick()
    moving = first.surplus()
    assert 350 < len(moving) < 675
    assert first.held() == ALL, "what should move is still held"
    first.release(moving)
    assert first.held() == ALL - moving
    second.tick()
    assert second.held() == frozenset(), "released, but not yet given back by a tick"
    first.tick()
    second.tick()
    assert second.held() == moving


def test_dead_member_is_replaced(harness: Harness) -> None:
    first, second = harness.member(), harness.member()
    settle(first, second)
    assert first.held()
    harness.expire(first)
    assert first.held() == frozenset(), "it knows by its own clock"
    second.tick()
    assert second.held() == ALL
    assert second.members() == {second.node_id}
    old = first.node_id
    first.tick()
    assert first.node_id != old, "an identity that was lost never comes back"
    assert first.held() == frozenset()
    settle(first, second)
    assert first.held() | second.held() == ALL
    assert first.held(), "it is back, under its new name"


def test_node_stops_trusting_its_claims_before_the_lease_ends(harness: Harness) -> None:
    member = harness.member()
    member.tick()
    harness.clocks[member] = LEASE * 0.66
    assert member.held() == ALL
    harness.clocks[member] = LEASE * 0.67
    assert member.held() == frozenset()
    member.tick()
    assert member.held() == ALL, "a renewal that comes in time restores them"


@pytest.mark.slow
def test_leaving_releases_all_partitions_immediately(harness: Harness) -> None:
    first, second = harness.member(), harness.member()
    settle(first, second)
    first.close()
    first.close()
    assert first.held() == frozenset()
    second.tick()
    assert second.held() == ALL


@pytest.mark.slow
def test_unreachable_service_is_reported(harness: Harness) -> None:
    member = harness.unreachable()
    with pytest.raises(CoordinationError):
        member.tick()
    assert member.held() == frozenset()


@pytest.mark.slow
@pytest.mark.ci_cases("postgres-0", "postgres-1", "zookeeper-0", "zookeeper-1")
@pytest.mark.parametrize("seed", range(6))
def test_no_partition_is_ever_held_twice(harness: Harness, seed: int) -> None:
    chance = random.Random(seed)
    members = [harness.member() for _ in range(3)]
    for _ in range(60):
        member = chance.choice(members)
        match chance.choices(["tick", "release", "die", "leave"], [10, 4, 1, 1])[0]:
            case "tick":
                member.tick()
            case "release":
                surplus = sorted(member.surplus())
                member.release(surplus[: chance.randint(0, len(surplus))])
            case "die":
                harness.expire(member)
            case "leave":
                member.close()
                members[members.index(member)] = harness.member()
        holders = [m.held() for m in members]
        assert sum(map(len, holders)) == len(frozenset().union(*holders)), f"seed {seed}: held twice"
    settle(*members, rounds=6)
    assert frozenset().union(*(m.held() for m in members)) == ALL
    assert not any(m.surplus() for m in members)


@pytest.mark.slow
def test_member_that_left_can_probe_and_rejoin(harness: Harness) -> None:
    first, second = harness.member(), harness.member()
    settle(first, second)
    assert harness.member().claims() == {each.node_id: each.held() for each in (first, second)}
    first.close()
    assert first.held() == frozenset()
    assert first.has_members()
    settle(second)
    assert second.held() == ALL
    second.close()
    assert (first.has_members(), first.claims()) == (False, {})
    first.tick()
    assert first.held() == ALL


def test_slow_first_connection_to_the_broker_is_not_reported(harness: Harness, caplog) -> None:
    member, withdrawal = harness.member(), Withdrawal(0.0)

    def warnings_until(end: int, start: int = 0) -> list[str]:
        for now in range(start, end):
            if withdrawal.takes_part(member, False, float(now)):
                member.tick()
        return [message.partition(":")[0] for message in caplog.messages if message.startswith("beat_")]

    assert (warnings_until(9), withdrawal.outside) == ([], False)
    assert warnings_until(30, 9) == ["beat_fires_without_broker"]


@pytest.mark.slow
def test_member_without_a_broker_leaves_and_the_last_one_stays(harness: Harness) -> None:
    members = [harness.member() for _ in range(3)]
    withdrawals = [Withdrawal(0.0) for _ in members]
    able = dict.fromkeys(members, True)

    def live(start: int, seconds: int) -> set[Coordinator]:
        """Tick each member once per second; return the members that participate at the end."""
        inside: set[Coordinator] = set()
        for now in range(start, start + seconds):
            inside = set()
            for member, withdrawal in zip(members, withdrawals, strict=True):
                if withdrawal.takes_part(member, able[member], float(now)):
                    member.tick()
                    member.release(member.surplus())
                    inside.add(member)
            assert inside, "nobody fires"
        return inside

    assert live(0, 5) == set(members)
    sick = members[1]
    able[sick] = False
    assert live(5, 9) == set(members), "a broker may be gone for a moment"
    assert live(14, 30) == set(members) - {sick}
    assert members[0].held() | members[2].held() == ALL
    able = dict.fromkeys(members, False)
    (last,) = live(44, 60)
    assert last.held() == ALL
    able = dict.fromkeys(members, True)
    assert live(104, 5) == set(members)
    assert frozenset().union(*(member.held() for member in members)) == ALL
