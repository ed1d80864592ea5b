"""Queues over HTTP: backlog and workers by tier and pool."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Any

from pydantic import BaseModel, Field

from tocsin.config.settings import Settings
from tocsin.model.access import Scope
from tocsin.model.responses import Out
from tocsin.model.status import Tier
from tocsin.store.runs import backlog
from tocsin.store.runs.backlog import QueuedRuns, QueueGroup
from tocsin.store.shards import spares, transactions
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiError, ApiResponse, Json, as_json, serialize


@contextmanager
def connected(settings: Settings, **options: Any) -> Iterator[Any]:
    """Connect with kombu to the first broker that responds. Raises ApiError `broker_unavailable`."""
    import kombu  # imported late, since few operations need it

    from tocsin.config.topology import address, connection_arguments

    urls = settings.broker_urls
    connect: Any = kombu.Connection  # type: ignore[attr-defined]
    arguments = connection_arguments(settings, urls[0])
    arguments["transport_options"] |= options
    with connect([address(url) for url in urls], **arguments) as broker:
        try:
            yield broker
        except (*broker.connection_errors, *broker.channel_errors) as error:
            detail = f"the broker operation failed: {type(error).__name__}"
            raise ApiError("broker_unavailable", detail) from None


class QueueOut(Out):
    """Queues of a tier and a pool; several if TOCSIN_QUEUE_SPREAD is set."""

    tier: Tier
    pool: str
    kind: str = Field(description="Kind of task, for queues that only some workers consume; otherwise empty.")
    names: list[str] = Field(description="Names of the queues in the broker.")
    waiting: int = Field(description="Runs that wait for a worker, wherever their messages are.")
    messages: int = Field(description="Messages in the broker that are ready for a worker.")
    unacknowledged: int = Field(
        description="`waiting` minus `messages`: the runs wait for a slot of a worker, they are being published, "
        "or they share the message of another run."
    )
    oldest_sec: float | None = Field(
        description="Waiting time of the oldest run in seconds; null if no run is waiting."
    )
    workers: int = Field(description="Number of workers that consume these queues.")


class QueuePage(BaseModel):
    """Default queues, and all queues that jobs use."""

    items: list[QueueOut]


def index(call: Call) -> ApiResponse:
    """GET /queues"""
    shards = spares.without_empty(call.settings.shards)
    spread = call.settings.queue_spread
    parts = [(use, QueuedRuns()) for use in backlog.ALWAYS]
    for shard in shards:
        parts += transactions.run(shard, lambda conn: backlog.read_queued(transactions.driver(conn)))
    queued = backlog.total(parts)
    names = {use: use.queues(spread) for use in sorted(queued, key=_order)}
    first_names = [queue_names[0] for queue_names in names.values()]
    workers = transactions.run(shards[0], lambda conn: backlog.served(transactions.driver(conn), first_names))
    with connected(call.settings) if call.settings.has_broker else nullcontext() as broker:
        items = [_view(broker, use, names[use], queued[use], workers[names[use][0]]) for use in names]
    return as_json(serialize(QueuePage, items=items))


def _order(use: QueueGroup) -> tuple[str, str, int]:
    return use.kind, use.pool, list(Tier).index(Tier(use.tier))


def _view(broker: Any, use: QueueGroup, names: list[str], queued: QueuedRuns, workers: int) -> Json:
    from tocsin.config.topology import depth  # it imports kombu

    messages = sum(depth(broker, name) or 0 for name in names) if broker else 0
    return serialize(
        QueueOut,
        use,
        names=names,
        waiting=queued.runs,
        messages=messages,
        unacknowledged=max(0, queued.runs - messages),
        oldest_sec=queued.age.total_seconds() if queued.runs else None,
        workers=workers,
    )


OPERATIONS = (
    Operation(
        "listQueues",
        "GET",
        "/queues",
        index,
        "List queues with their backlog and workers",
        tag="server",
        response=QueuePage,
        problems=("broker_unavailable",),
        needs=Scope.CLUSTER,
    ),
)
