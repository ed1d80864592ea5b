"""Registrations of workers, in the first shard."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Sequence
from datetime import timedelta
from typing import Any, NamedTuple

from tocsin import __version__
from tocsin.config.queues import own_kind, release_of
from tocsin.model.status import Duty
from tocsin.store.cluster import brokers, features
from tocsin.store.shards.async_connections import (
    Connection,
)

MAX_SLOT_HOLDERS = 5  # of each group of slots

# Index: workers_pkey; the first shard only.
REGISTER = """
INSERT INTO workers (worker_id, tiers, queues, version, features, slots, running, hosts_down, release, teams,
                     slot_holders, expires_at)
VALUES (%(worker)s, %(tiers)s, %(queues)s, %(version)s, %(features)s, %(slots)s, %(running)s, %(down)s,
        %(release)s, %(teams)s, %(slot_holders)s::jsonb, clock_timestamp() + %(lease)s)
ON CONFLICT (worker_id) DO UPDATE
SET queues = excluded.queues, running = excluded.running, release = excluded.release,
    hosts_down = excluded.hosts_down, slot_holders = excluded.slot_holders, expires_at = excluded.expires_at
RETURNING duty, (SELECT count(*) FROM workers WHERE expires_at > clock_timestamp())
"""
UNREGISTER = "DELETE FROM workers WHERE worker_id = %s"


class SlotHolder(NamedTuple):
    """Target with the number of slots that the runs of a team hold."""

    target: str
    team: str
    kind: str  # of the group of slots; empty for the kinds without queues of their own
    slots: int


def read_slot_holders(columns: Iterable[Any]) -> list[SlotHolder]:
    """Return the holders in the column `slot_holders` of some workers."""
    return [SlotHolder(*map(item.get, SlotHolder._fields)) for column in columns for item in column or ()]


def describe_slot_holders(holders: Iterable[SlotHolder]) -> str:
    """Return the targets with the most slots, such as `api.example.com (360), shop.example.com (12)`."""
    totals: Counter[str] = Counter()
    for holder in holders:
        totals[holder.target] += holder.slots
    return ", ".join(f"{target} ({slots:,})" for target, slots in totals.most_common(MAX_SLOT_HOLDERS))


async def register(
    conn: Connection,
    worker: str,
    *,
    tiers: Sequence[str],
    queues: Sequence[str],
    slots: int,
    running: int,
    down: Sequence[str] = (),
    slot_holders: Sequence[SlotHolder] = (),
    teams: Sequence[str] | None = None,
    broker: str = "",
    lease: timedelta,
) -> tuple[Duty, int]:
    """Upsert the worker's registration, valid for `lease`.

    Returns the state that an operator requested for it, and the number of registered workers. `down` lists the hosts
    that do not respond to this worker. `broker` is the kind of its broker.
    """
    row = {"worker": worker, "tiers": list(tiers), "slots": slots, "running": running, "lease": lease}
    row |= {
        "queues": list(queues),
        "down": list(down),
        "slot_holders": json.dumps([holder._asdict() for holder in slot_holders]),
        "release": max((release_of(queue) for queue in queues if own_kind(queue)), default="") or None,
    }
    names = [*features.names(), brokers.feature_of(broker)] if broker else features.names()
    row |= {"version": __version__, "features": names, "teams": teams}
    ((duty, workers),) = await (await conn.execute(REGISTER, row)).fetchall()
    return Duty(duty), workers


async def unregister(conn: Connection, worker: str) -> None:
    """Delete the worker's registration."""
    await conn.execute(UNREGISTER, (worker,))
