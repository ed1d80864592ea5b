"""Registrations of workers, in the first shard."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta

from tocsin import __version__
from tocsin.config.queues import own_kind, release_of
from tocsin.model.status import Duty
from tocsin.store.cluster import features
from tocsin.store.shards.async_connections import (
    Connection,
)

# Index: workers_pkey; the first shard only.
REGISTER = """
INSERT INTO workers (worker_id, tiers, queues, version, features, slots, running, hosts_down, release, teams,
                     expires_at)
VALUES (%(worker)s, %(tiers)s, %(queues)s, %(version)s, %(features)s, %(slots)s, %(running)s, %(down)s,
        %(release)s, %(teams)s, clock_timestamp() + %(lease)s)
ON CONFLICT (worker_id) DO UPDATE
SET queues = excluded.queues, running = excluded.running, release = excluded.release,
    hosts_down = excluded.hosts_down, expires_at = excluded.expires_at
RETURNING duty, (SELECT count(*) FROM workers WHERE expires_at > clock_timestamp())
"""
UNREGISTER = "DELETE FROM workers WHERE worker_id = %s"


async def register(
    conn: Connection,
    worker: str,
    *,
    tiers: Sequence[str],
    queues: Sequence[str],
    slots: int,
    running: int,
    down: Sequence[str] = (),
    teams: Sequence[str] | None = None,
    lease: timedelta,
) -> tuple[Duty, int]:
    """Upsert the worker's registration, valid for `lease`.

    Returns the state that an operator requested for it, and the number of registered workers. `down` lists the hosts
    that do not respond to this worker.
    """
    row = {"worker": worker, "tiers": list(tiers), "slots": slots, "running": running, "lease": lease}
    row |= {
        "queues": list(queues),
        "down": list(down),
        "release": max((release_of(queue) for queue in queues if own_kind(queue)), default="") or None,
    }
    row |= {"version": __version__, "features": features.names(), "teams": teams}
    ((duty, workers),) = await (await conn.execute(REGISTER, row)).fetchall()
    return Duty(duty), workers


async def unregister(conn: Connection, worker: str) -> None:
    """Delete the worker's registration."""
    await conn.execute(UNREGISTER, (worker,))
