"""Long polls for the end of a run, an answer or a stream: one statement checks all requests for a shard."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from psycopg import AsyncConnection

from tocsin.ids import RunKey
from tocsin.store.shards.arrays import array, key_arguments, text_array
from tocsin.store.shards.day_ranges import Days
from tocsin.store.workflows import streams


@dataclass(frozen=True, slots=True, kw_only=True)
class AwaitedEvent:
    """Awaited end of a run or, with `answer` or `after_item`, awaited answer or next item of a workflow."""

    key: RunKey
    answer: str = ""  # ID of the answer
    after_item: int | None = None

    def __str__(self) -> str:
        """Return the word that announces it; see `wakeups.END_CHANNEL`."""
        if self.after_item is not None:
            return streams.announcement(self.key)
        return f"{self.key}/{self.answer}" if self.answer else str(self.key)


# Index: the primary keys, workflow_events_updates. Cost: five look-ups per row. A workflow that has ended may
# still answer a query. A run that is missing here has moved to another shard, where the caller must look for it.
_READY = f"""
SELECT k.n
FROM unnest(%(partitions)s::int2[], %(jobs)s::uuid[], %(scheduled_times)s::timestamptz[], %(ids)s::text[],
            %(items)s::int4[]) WITH ORDINALITY AS k (partition_id, job_id, scheduled_at, answer, after_item, n)
WHERE NOT EXISTS (
    SELECT FROM runs r WHERE r.partition_id = k.partition_id AND r.job_id = k.job_id
      AND r.scheduled_at = k.scheduled_at AND ON_DAYS(r.scheduled_at)
      AND r.status NOT IN ('succeeded', 'failed', 'cancelled', 'skipped') OFFSET 0
) AND NOT EXISTS (
    SELECT FROM workflow_inbox i WHERE i.partition_id = k.partition_id AND i.job_id = k.job_id
      AND i.scheduled_at = k.scheduled_at AND i.kind = 'query' AND i.item = k.answer AND i.answer IS NULL
    OFFSET 0
) OR EXISTS (SELECT FROM shard_moves m WHERE m.partition_id = k.partition_id AND m.moved_to IS NOT NULL)
OR k.after_item IS NOT NULL AND k.after_item <> coalesce((
    SELECT last_line FROM run_logs s WHERE {streams.OF_STREAM} AND ON_DAYS(s.scheduled_at)
    ORDER BY first_line DESC LIMIT 1), 0)
OR k.answer <> '' AND (EXISTS (
    SELECT FROM workflow_inbox i WHERE i.partition_id = k.partition_id AND i.job_id = k.job_id
      AND i.scheduled_at = k.scheduled_at AND i.kind = 'query' AND i.item = k.answer AND i.answer IS NOT NULL
    OFFSET 0
) OR EXISTS (
    SELECT FROM workflow_events e WHERE e.partition_id = k.partition_id AND e.job_id = k.job_id
      AND e.scheduled_at = k.scheduled_at AND ON_DAYS(e.scheduled_at)
      AND e.kind = 'updated' AND e.data ->> 'id' = k.answer OFFSET 0
))
"""


async def ready(conn: AsyncConnection[Any], awaited: Sequence[AwaitedEvent]) -> list[AwaitedEvent]:
    """Return those that have ended, were answered, have new items, or moved to another shard."""
    keys = [item.key for item in awaited]
    arguments = key_arguments(keys) | {
        "ids": text_array(item.answer for item in awaited),
        "items": array([item.after_item for item in awaited]),
    }
    cursor = await conn.execute(Days.of_keys(keys).bind(_READY), arguments)
    return [awaited[n - 1] for (n,) in await cursor.fetchall()]
