"""Retries that were planned before an edit lowered `maxAttempts`: the run fails with its last attempt's error."""

from __future__ import annotations

from msgspec.structs import replace

from tocsin.model.policy import allows_attempt
from tocsin.model.status import Reason
from tocsin.store.attempts.records import Claimed, Ending, Result
from tocsin.store.shards.async_connections import Connection, session_settings
from tocsin.store.shards.day_ranges import Days
from tocsin.store.transitions import attempts


def is_exhausted(claimed: Claimed) -> bool:
    """Return whether the claim would begin an attempt that the job's retry policy does not allow."""
    has_begun = claimed.poll_url is not None or claimed.passed_on_seconds > 0
    return not (has_begun or allows_attempt(claimed.policy, claimed.number, claimed.elapsed))


async def with_last_failure(conn: Connection, claimed: Claimed) -> Claimed:
    """Return the claim as that of the previous attempt, with the result that ends the run."""
    key = claimed.lease.key
    async with session_settings(conn):
        cursor = await conn.execute(
            Days.of_keys([key]).bind(attempts.TAKE_BACK),
            (key.partition, key.job_id, key.scheduled_at, claimed.lease.token),
        )
    if (row := await cursor.fetchone()) is None:
        return claimed
    reason, error, http_status, traceback = row
    lease = replace(claimed.lease, attempt=claimed.lease.attempt - 1)
    result = Result(
        lease=lease,
        blocks_others=claimed.blocks_others,
        ending=Ending.FAILED,
        reason=Reason(reason),
        error=error,
        http_status=http_status,
        traceback=traceback,
    )
    return replace(claimed, lease=lease, last_failure=result)
