"""Jobs that name a channel in `notify`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress

from tocsin.errors import TocsinError
from tocsin.store.shards import ShardMap, spares, transactions

_MAX_NAMED_JOBS = 5
# Index: jobs_notify. Cost: the team's jobs with `notify`.
_USES = f"""
SELECT channel, (array_agg(name ORDER BY name))[:{_MAX_NAMED_JOBS}]
FROM jobs, jsonb_array_elements_text(extras #> '{{notify,to}}') AS channel
WHERE namespace = %s AND extras ? 'notify' AND deleted_at IS NULL AND channel = ANY(%s) GROUP BY channel
"""


def notifying_jobs(shards: ShardMap, namespace: str, channels: Sequence[str]) -> dict[str, list[str]]:
    """Return the first jobs of each channel that has any, from the shards that are available."""
    names: dict[str, list[str]] = defaultdict(list)
    for shard in spares.without_empty(shards) if channels else ():
        with suppress(TocsinError):
            rows = transactions.run(
                shard, lambda conn: conn.exec_driver_sql(_USES, (namespace, list(channels))).all()
            )
            for channel, jobs in rows:
                names[channel] += jobs
    return names
