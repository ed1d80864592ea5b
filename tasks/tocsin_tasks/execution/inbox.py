"""Received runs of one shard that have not been offered to the admission yet."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Collection, Iterator, Sequence
from itertools import chain, zip_longest

from tocsin_tasks.messages.strategy import Delivery


class Inbox:
    """Deliveries whose queues take turns, so that thousands from one queue do not delay those of another."""

    def __init__(self) -> None:
        self._returned: deque[Delivery] = deque()  # these come first
        self._by_queue: dict[str, deque[Delivery]] = defaultdict(deque)

    def __len__(self) -> int:
        return len(self._returned) + sum(map(len, self._by_queue.values()))

    def __iter__(self) -> Iterator[Delivery]:
        turns = zip_longest(*filter(None, self._by_queue.values()))
        return chain(self._returned, filter(None, chain.from_iterable(turns)))

    def add(self, delivery: Delivery) -> None:
        """Add a delivery behind those of its queue."""
        self._by_queue[delivery.queue].append(delivery)

    def put_back(self, deliveries: Sequence[Delivery]) -> None:
        """Add deliveries before all others."""
        self._returned.extendleft(reversed(deliveries))

    def remove(self, deliveries: Collection[Delivery]) -> None:
        """Remove these deliveries, which is fastest for the first ones."""
        remaining = set(deliveries)
        for waiting in (self._returned, *self._by_queue.values()):
            while waiting and waiting[0] in remaining:
                remaining.remove(waiting.popleft())
        for waiting in (self._returned, *self._by_queue.values()) if remaining else ():
            kept = [delivery for delivery in waiting if delivery not in remaining]
            waiting.clear()
            waiting.extend(kept)
