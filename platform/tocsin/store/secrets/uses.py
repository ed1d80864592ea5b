"""References from jobs to secrets; recorded in the job's transaction.

Weakness: a job and its secrets are in different shards. A job that is created at the moment when its secret is
removed keeps a reference to a missing secret; its runs then fail with the reason `secret`.
"""

from __future__ import annotations

from uuid import UUID

from sqlalchemy import Connection, and_, select

from tocsin.errors import ConflictError
from tocsin.ids import partition_of
from tocsin.store.schema.tables import jobs, secret_uses
from tocsin.store.shards import ShardMap, spares, transactions

NAMED_USERS = 5  # number of jobs listed in the error when a secret is in use


def users(shards: ShardMap, namespace: str, name: str) -> list[str]:
    """Return the names of some jobs that refer to the secret. Index: secret_uses_name, jobs_pkey of each shard."""
    statement = (
        select(jobs.c.name)
        .join(
            secret_uses,
            and_(secret_uses.c.partition_id == jobs.c.partition_id, secret_uses.c.job_id == jobs.c.job_id),
        )
        .where(secret_uses.c.namespace == namespace, secret_uses.c.name == name, jobs.c.deleted_at.is_(None))
        .limit(NAMED_USERS + 1)
    )
    names = {
        str(job)
        for shard in spares.without_empty(shards)
        for job in transactions.run(shard, lambda conn: conn.execute(statement).scalars().all())
    }
    return sorted(names)


def check_unused(shards: ShardMap, namespace: str, name: str) -> None:
    """Raise ConflictError when jobs refer to the secret; the error lists them."""
    users_found = users(shards, namespace, name)
    if users_found:
        shown = ", ".join(users_found[:NAMED_USERS]) + (
            " and others" if len(users_found) > NAMED_USERS else ""
        )
        raise ConflictError(
            f"the secret {name!r} is used by {shown}",
            code="secret_in_use",
            fix="change these jobs first, or delete the secret with force=true; then their runs fail",
        )


def uses_of(conn: Connection, job_id: UUID) -> tuple[str, list[str]]:
    """Return the namespace and the names of the secrets that a job refers to. Index: secret_uses_pkey."""
    rows = conn.execute(
        select(secret_uses.c.namespace, secret_uses.c.name).where(
            secret_uses.c.partition_id == partition_of(job_id), secret_uses.c.job_id == job_id
        )
    ).all()
    return (rows[0].namespace if rows else "", [row.name for row in rows])
