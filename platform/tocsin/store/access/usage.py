"""Usage of the quotas of a team."""

from __future__ import annotations

from typing import Any

from sqlalchemy import TextClause, text

from tocsin.store.concurrency.permits import home_of
from tocsin.store.jobs import listing
from tocsin.store.shards import ShardMap, transactions

_SECRETS = text("SELECT count(DISTINCT name) FROM secrets WHERE namespace = :team AND name <> :excluded")
# Index: runs_queued and runs_leased of each day, jobs_pkey. Cost: the queued and running runs of all teams.
_LIVE = text("""
SELECT count(*) FROM runs r JOIN jobs j ON j.partition_id = r.partition_id AND j.job_id = r.job_id
WHERE r.status IN ('queued', 'running') AND r.task_kind <> 'workflow' AND j.namespace = :team
""")
# Index: permits_pkey.
_STARTED = text("""
SELECT count(*) FROM permits
WHERE partition_id = :home AND starts_with(gate, :gates) AND granted_at > clock_timestamp() - interval '1 minute'
""")


def jobs(shards: ShardMap, team: str, most: int = 2**31) -> int:
    """Return the number of jobs, counting at most `most` in each shard. Raises ShardUnavailableError."""
    return sum(
        transactions.run(shard, lambda conn: listing.count(conn, team, most)) for shard in shards.shards
    )


def secrets(shards: ShardMap, team: str, excluded: str = "") -> int:
    """Return the number of secrets without the one named `excluded`. Raises ShardUnavailableError."""
    return _sum(shards, _SECRETS, {"team": team, "excluded": excluded})


def live_runs(shards: ShardMap, team: str) -> int:
    """Return the number of queued and running runs. Raises ShardUnavailableError."""
    return _sum(shards, _LIVE, {"team": team})


def started_runs(shards: ShardMap, team: str) -> int:
    """Return the number of runs of a limited team that started in the last minute. Raises ShardUnavailableError."""
    parameters = {"home": home_of(team), "gates": f"{team}/"}
    return transactions.at(
        shards, home_of(team), lambda conn, _: int(conn.execute(_STARTED, parameters).scalar_one())
    )


def _sum(shards: ShardMap, query: TextClause, parameters: dict[str, Any]) -> int:
    return sum(
        transactions.run(shard, lambda conn: int(conn.execute(query, parameters).scalar_one()))
        for shard in shards.shards
    )
