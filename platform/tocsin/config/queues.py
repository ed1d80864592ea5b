"""Broker names that nodes and workers share: the queues with their arguments, and the tasks.

Pure data; `topology.py` declares it. A queue belongs to a tier and a pool of workers:

    tocsin.[<kind>.]<tier>[.<pool>][.<slot> or ._quiet]

with a kind for runs that not every worker can execute (containers, workflows, activities), without the pool for the
pool `default`, and without a slot unless a tier is spread over several queues. A run's slot is its partition modulo
the spread. Workers always consume the queue without a slot as well, so that nodes may have an older or a newer
spread; docs/reference/server-requirements.md describes the order in which to change it.

The workflows and activities of a release have a pool of their own, `<pool>@<release>`. So have the tasks of a
Celery app, with `celery:<name>` in place of the release.

Messages in `_quiet` overtake the others of the tier: see `beatshard/publishing/publisher.py`.

The arguments of a queue must be equal wherever it is declared, so they do not depend on settings.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache

from tocsin.model.job import DEFAULT_POOL, POOL_PATTERN
from tocsin.model.status import Tier
from tocsin.model.tasks.task_kinds import APP_PREFIX, OWN_QUEUES

# The queue of each tier for the default pool, not spread; the default exchange routes by the queue's name.
QUEUES: dict[Tier, str] = {tier: f"tocsin.{tier.value}" for tier in Tier}

# Exchange and queue for messages that no worker can read or that were delivered too often.
DEAD = "tocsin.dead"
DEAD_MESSAGES = 100_000  # the oldest are dropped first: these messages are only kept for inspection

# A worker returns messages while it is saturated or a shard is down. By default RabbitMQ 4.0 and later drops messages
# after 20 deliveries. A run whose message becomes a dead letter is published again by the sweep.
DELIVERIES = 1000
# RabbitMQ deletes the queues of a release after this time without a consumer; the sweep repeats their messages.
RELEASE_QUEUE_MS = 7 * 86_400_000

# Queues in the app's broker, in which `tocsin_track.delay` parks tasks and revocations; it declares them as well.
DELAYED = "tocsin.delayed"
REVOKED = "tocsin.delayed.revoked"
DELAYED_ARGUMENTS = {"x-queue-type": "quorum", "x-delivery-limit": 1_000_000_000}


MAX_SPREAD = 64
QUIET = "_quiet"  # not a valid pool name

# `tocsin.run.http` runs a job of kind `http`.
TASK_PREFIX = "tocsin.run."

DATABASE = "database"  # in place of a broker's URL: the messages are in the table `overflow`
_AMQP_SCHEMES = ("amqp", "amqps", "pyamqp")


def is_amqp(broker_url: str) -> bool:
    """Return whether the broker uses AMQP 0-9-1, which has quorum queues and publisher confirms."""
    return broker_url.split("://", 1)[0] in _AMQP_SCHEMES


def broker_kind(broker_url: str) -> str:
    """Return the name by which processes compare their brokers; the same server can have several addresses."""
    if broker_url == DATABASE:
        return DATABASE
    return "RabbitMQ" if is_amqp(broker_url) else "Redis"


@lru_cache(maxsize=4096)  # a node calls it for each message
def queue_name(tier: str, pool: str = DEFAULT_POOL, slot: int | str | None = None, kind: str = "") -> str:
    """Return the queue of a tier and pool; without a slot the one that exists with any spread."""
    parts = ["tocsin", *(own for own in OWN_QUEUES if own == kind), str(tier)]
    if pool != DEFAULT_POOL:
        parts.append(pool.replace(".", "~"))  # a release may have dots
    if slot is not None:
        parts.append(str(slot))
    return ".".join(parts)


def parse_queue(name: str) -> tuple[str, str]:
    """Return the tier and the pool of a queue's name."""
    tier, *suffixes = name.removeprefix("tocsin.").removeprefix(f"{own_kind(name)}.").split(".")
    has_pool = suffixes and not suffixes[0].isdigit() and suffixes[0] != QUIET
    return tier, suffixes[0].replace("~", ".") if has_pool else DEFAULT_POOL


@lru_cache(maxsize=4096)  # a worker calls it for each message
def route_of(queue: str, kind: str) -> str:
    """Return the kind, tier and pool that a run must still have to be claimed by a message of this queue."""
    tier, pool = parse_queue(queue)
    return f"{kind}/{tier}/{pool.partition('@')[0]}"


def release_pool(pool: str, release: str | None) -> str:
    """Return the part of a pool that has this release; without one, the whole pool."""
    return f"{pool}@{release}" if release and release != APP_PREFIX else pool


def app_release(app: str) -> str:
    """Return what takes the place of a release for the processes that have this Celery app.

    Without a name it means any worker of the pool.
    """
    return APP_PREFIX + re.sub(r"[^A-Za-z0-9._-]", "-", app)[:100]


def release_of(queue: str) -> str:
    """Return the release that a queue is reserved for; empty for other queues."""
    return parse_queue(queue)[1].partition("@")[2]


def own_kind(name: str) -> str:
    """Return the kind that a queue is reserved for; empty for a queue of all other kinds."""
    return next((kind for kind in OWN_QUEUES if name.startswith(f"tocsin.{kind}.")), "")


def queue_for(
    tier: str, pool: str, partition: int, spread: int, kind: str = "", *, quiet: bool = False
) -> str:
    """Return the queue for a run's message."""
    if quiet:
        return queue_name(tier, pool, QUIET)
    return queue_name(tier, pool, partition % spread if spread > 1 else None, kind)


def consumed(
    tiers: Iterable[str], pools: Iterable[str], spread: int, kinds: Iterable[str] = ("",)
) -> list[str]:
    """Return the queues of a worker for these tiers, pools and kinds; an empty kind stands for all usual ones."""
    slots: list[int | str | None] = [None, *range(spread)] if spread > 1 else [None]
    tiers = list(tiers)
    pools = list(pools)
    return [
        queue_name(tier, pool, slot, kind)
        for kind in kinds
        for tier in tiers
        for pool in pools
        for slot in (slots if kind in OWN_QUEUES else [*slots, QUIET])
    ]


def parse_pools(names: Iterable[str]) -> list[str]:
    """Return each pool once. Raises ValueError for invalid names, or when there is none."""
    pools = list(dict.fromkeys(name for text in names if (name := text.strip())))
    wrong = [name for name in pools if not re.fullmatch(POOL_PATTERN, name)]
    if wrong or not pools:
        detail = f"{wrong[0]!r} is not a valid pool name" if wrong else "no pool is set"
        raise ValueError(
            f"TOCSIN_POOLS: {detail}; use lower-case letters, digits and -, a letter first, at most 32 characters"
        )
    return pools


def queue_arguments(broker_url: str, name: str = "") -> dict[str, str | int]:
    """Return the arguments with which a queue of runs is declared on this broker."""
    if not is_amqp(broker_url):
        return {}
    expiry = {"x-expires": RELEASE_QUEUE_MS} if release_of(name) else {}
    return {
        "x-queue-type": "quorum",
        "x-dead-letter-exchange": DEAD,
        "x-delivery-limit": DELIVERIES,
        **expiry,
    }


def dead_arguments() -> dict[str, str | int]:
    """Return the arguments of the dead letter queue."""
    return {"x-queue-type": "quorum", "x-max-length": DEAD_MESSAGES}


def task_name(task_kind: str) -> str:
    """Return the Celery task that runs jobs of this kind."""
    return TASK_PREFIX + task_kind
