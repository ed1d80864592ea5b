"""Bare worker loop that only consumes, claims and finishes runs, with a real worker's statements and messages.

    TOCSIN_DATABASE_URL=… TOCSIN_BROKER_URL=amqp://… python ops/bench/bare_worker.py

The loop has one thread and no Celery, lease renewal, limits, retries or events. It shows the throughput that a worker
could reach if its safety features cost nothing. Every run succeeds. The process runs until it is terminated.
"""

from __future__ import annotations

import asyncio
from collections import deque
from datetime import timedelta
from typing import Any

from kombu.connection import Connection

from tocsin.config.queues import QUEUES
from tocsin.config.settings import load
from tocsin.model.status import Tier
from tocsin.security.callback_token import lease_token, new_secrets
from tocsin.store.attempts import leases
from tocsin.store.attempts import results as attempt_results
from tocsin.store.attempts.records import Ending, Lease, Result
from tocsin.store.shards import async_connections
from tocsin_tasks.messages import frames, strategy

_PREFETCH = 1000


async def main() -> None:
    """Consume messages, then claim and finish the accumulated runs in batches."""
    settings = load()
    deliveries: deque[strategy.Delivery] = deque()
    results: deque[Result] = deque()
    has_deliveries, has_results = asyncio.Event(), asyncio.Event()
    with Connection(settings.broker_urls[0]) as connection:  # type: ignore[no-untyped-call]
        channel = connection.default_channel
        channel.basic_qos(0, _PREFETCH, False)

        def receive(message: Any) -> None:
            message.content_type = message.properties["content_type"]
            delivery = strategy.read(message)
            assert delivery is not None
            deliveries.append(delivery)
            has_deliveries.set()

        channel.basic_consume(QUEUES[Tier.DEFAULT], callback=receive)
        read = frames.reader(connection.connection)
        assert read is not None
        asyncio.get_running_loop().add_reader(connection.connection.sock, read)
        url = settings.shards.shards[0].dsn
        finisher = asyncio.create_task(
            _end(await async_connections.connect(url), results, has_results, settings.claim_batch)
        )
        claim_conn = await async_connections.connect(url)
        while not finisher.done():
            await has_deliveries.wait()
            has_deliveries.clear()
            while deliveries:
                batch = [deliveries.popleft() for _ in range(min(len(deliveries), settings.claim_batch))]
                secrets = new_secrets(len(batch))
                requested_leases = [
                    Lease(key=d.key, attempt=d.attempt, token=lease_token(s))
                    for d, s in zip(batch, secrets, strict=True)
                ]
                claimed_runs = await leases.claim(
                    claim_conn, requested_leases, owner="bare", lease=timedelta(seconds=30)
                )
                with frames.corked(connection.connection):
                    for delivery in batch:
                        channel.basic_ack(delivery.message.delivery_tag)
                results.extend(
                    Result(lease=run.lease, blocks_others=False, ending=Ending.SUCCEEDED)
                    for run in claimed_runs.values()
                )  # fmt: skip
                has_results.set()


async def _end(
    conn: async_connections.Connection, results: deque[Result], has_results: asyncio.Event, batch: int
) -> None:
    while True:
        await has_results.wait()
        has_results.clear()
        while results:
            await attempt_results.finish(conn, [results.popleft() for _ in range(min(len(results), batch))])


if __name__ == "__main__":
    asyncio.run(main())
