"""Support for the messages of nodes of 0.6.0."""

from __future__ import annotations

from collections.abc import Sequence

from tocsin.store.shards.day_ranges import groups
from tocsin_tasks.execution.run_store import RunStore
from tocsin_tasks.messages.strategy import Delivery


async def add_hints(deliveries: Sequence[Delivery], store: RunStore) -> None:
    """Read the targets that these messages do not name, so that the limits of hosts hold during an upgrade."""
    unnamed = [delivery for delivery in deliveries if not (delivery.target or delivery.notified)]
    for group in groups(unnamed, lambda delivery: delivery.key) if unnamed else ():
        messages = await store.current_messages({delivery.key: delivery.attempt for delivery in group})
        for delivery in group:
            if message := messages.get(delivery.key):
                delivery.target = message.hint
