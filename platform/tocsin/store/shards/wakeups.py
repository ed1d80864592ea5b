"""Notifications of PostgreSQL that wake nodes, workers and waiting requests. Each is a hint: polling finds the rest.

PostgreSQL commits transactions with a NOTIFY one at a time, including their wait for the disk. So frequent writes
`announce` their changes after the commit, in a statement that does not wait for the disk.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

import psycopg

from tocsin.store.shards.arrays import text_array

NODES_CHANNEL = "tocsin"
NOTIFY = f"SELECT pg_notify('{NODES_CHANNEL}', '')"
# Payload for nodes: workers were notified as well, so a node need not hurry.
WORKERS_FIRST = "start"
# Payload for nodes: a workflow with a link has ended; sent by the function `workflow_ended`.
LINKS = "links"
# The payload is the queue that a worker must serve to claim new runs, and the runs, separated by spaces.
START_CHANNEL = "tocsin_start"
# The payload lists runs that have ended, `<run>/<ID>` for answers and `<run>#stream` for items, separated by spaces.
END_CHANNEL = "tocsin_end"
# The payload is a queue with new messages in the table `overflow`. A node adds their kind and time (`overflow.SEND`).
OVERFLOW_CHANNEL = "tocsin_overflow"
_WORDS = 40  # of at most 180 bytes; a payload has less than 8,000
_ANNOUNCE = "SELECT pg_notify(channel, payload) FROM unnest(%s::text[], %s::text[]) AS n (channel, payload)"

Notification = tuple[str, str]  # channel and payload


def notifications(channel: str, words: Sequence[str], prefix: str = "") -> list[Notification]:
    """Return as few notifications as can carry these words."""
    return [(channel, prefix + " ".join(words[n : n + _WORDS])) for n in range(0, len(words), _WORDS)]


async def announce(conn: psycopg.AsyncConnection[Any], pending: Iterable[Notification]) -> None:
    """Send notifications about committed changes. A failure is ignored, since the changes have succeeded."""
    if columns := [text_array(column) for column in zip(*pending, strict=True)]:
        with suppress(psycopg.Error):
            await conn.execute(_ANNOUNCE, columns)
