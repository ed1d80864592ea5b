"""Prefetch: the number of messages that a worker holds, and their return when it has no free slots.

If a message has waited `hold` seconds for a free slot, it is returned to the broker, and the worker stops consuming
until a slot is free. So no message stays unacknowledged as long as a run takes (RabbitMQ closes the channel after
`consumer_timeout`, 30 minutes), and no message waits here while another worker is idle. Each return counts as a
delivery; `hold` is so long that the delivery limit would only be reached after hours.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from tocsin.config.settings import Settings
from tocsin_tasks.messages.acknowledgements import Acknowledgements

if TYPE_CHECKING:
    from tocsin_tasks.execution.attempts import Attempts
    from tocsin_tasks.execution.claimer import Claimer

logger = logging.getLogger(__name__)


def prefetch_count(settings: Settings) -> int:
    """Return the prefetch count: the current and the next batch of claims, but at most one message per slot."""
    return max(1, min(2 * settings.claim_batch, settings.worker_slots))


class Prefetch:
    """Starts and stops the consumption of a slot group's queues. Used on the executor's loop."""

    def __init__(
        self,
        claimers: Sequence[Claimer],
        attempts: Attempts,
        acks: Acknowledgements,
        queues: Iterable[str],
        *,
        hold: float,
    ) -> None:
        """`queues` are the sources of the runs that these claimers claim."""
        self._claimers, self._attempts, self._acks, self._hold = claimers, attempts, acks, hold
        self._queues = frozenset(queues)
        self.cordoned = False  # whether an operator has stopped this worker from accepting runs

    async def watch_forever(self) -> None:
        """Call `look` several times within `hold`, until cancelled."""
        while True:
            await asyncio.sleep(self._hold / 4)
            self.update_consumers()

    def update_consumers(self) -> None:
        """Consume messages while slots are free; stop when a message has waited too long for a slot."""
        if self._attempts.free > 0 and not self.cordoned:
            self._acks.set_consuming(self._queues, consume=True)
        elif self.cordoned or max(claimer.waited for claimer in self._claimers) > self._hold:
            # First, so that the returned messages go to other workers.
            self._acks.set_consuming(self._queues, consume=False)
            for claimer in self._claimers:
                claimer.give_back(older_than=0.0 if self.cordoned else self._hold)
