"""Statements on delayed tasks."""

from __future__ import annotations

# Leaves out the copies of partitions that belong to another shard. Reads `shard_moves`, which is small.
IN_SHARD = "partition_id NOT IN (SELECT partition_id FROM shard_moves WHERE moved_to IS NOT NULL)"
# Nothing is sent during maintenance, or from a partition that is being moved. Other teams have other brokers.
_SENDABLE = """namespace <> ALL(%(other_teams)s::text[]) AND NOT EXISTS (SELECT FROM shard_identity WHERE halted_at IS NOT NULL)
    AND partition_id NOT IN (SELECT partition_id FROM shard_moves WHERE moved_to IS NOT NULL OR lease_until > statement_timestamp())"""
CHANGEABLE = "status IN ('waiting', 'failed')"
RELEASE_NOW = "release_at = statement_timestamp(), ended_at = NULL, error = NULL"
RESCHEDULE = "status = 'waiting', due_at = {time}, release_at = least({time}, expires_at), ended_at = NULL, error = NULL"

# Without these locks a task and its revocation that are stored concurrently would not see each other.
_LOCK = 0x746F_6373_646C_7964
LOCK_FOR_TASKS = f"SELECT pg_advisory_xact_lock_shared({_LOCK})"
LOCK_FOR_REVOCATIONS = f"SELECT pg_advisory_xact_lock({_LOCK})"


def _reaches(scopes: str) -> str:
    """Return whether a revocation with these `Scope.patterns` reaches the task `t`."""
    exchange = "coalesce('/' || t.control_exchange, '')"
    return f"coalesce({scopes} && ARRAY[t.namespace || {exchange}, '*' || {exchange}], true)"


# Index: delayed_revocations_pkey.
_HAS_REVOKED_ID = f"""(SELECT true FROM delayed_revocations r
    WHERE (r.partition_id, r.task_id) = (t.partition_id, t.task_id) AND {_reaches("r.scopes")})"""

# Index: delayed_tasks_pkey, delayed_stamp_revocations_pkey. A redelivered message has the same sequence.
INSERT = f"""
INSERT INTO delayed_tasks (partition_id, task_id, sequence, namespace, task, queue, args, kwargs, retries, stamps, due_at, expires_at, message,
                           control_exchange, sent_at, status, release_at)
SELECT partition_id, task_id, sequence, namespace, task, queue, args, kwargs, retries, stamps::jsonb, due_at, expires_at, message,
       control_exchange, sent_at, CASE WHEN is_revoked THEN 'cancelled' ELSE 'waiting' END,
       CASE WHEN is_revoked THEN statement_timestamp() ELSE least(due_at, expires_at) END
FROM unnest(%b::int2[], %b::text[], %b::int8[], %b::text[], %b::text[], %b::text[], %b::text[], %b::text[], %b::int4[], %b::text[], %b::timestamptz[],
            %b::timestamptz[], %b::bytea[], %b::text[], %b::timestamptz[])
    AS t (partition_id, task_id, sequence, namespace, task, queue, args, kwargs, retries, stamps, due_at, expires_at, message, control_exchange, sent_at),
LATERAL (SELECT {_HAS_REVOKED_ID} OR t.stamps IS NOT NULL AND EXISTS (
    SELECT FROM delayed_stamp_revocations s WHERE s.stamp = ANY(ARRAY(SELECT jsonb_array_elements_text(t.stamps::jsonb)))
        AND s.sent_before >= t.sent_at AND {_reaches("s.scopes")}) AS is_revoked OFFSET 0) revocation
ON CONFLICT DO NOTHING
"""

# Index: delayed_revocations_pkey, delayed_tasks_pkey. `lower` keeps the planner from reading all waiting tasks.
REVOKE = f"""
WITH revoked AS (
    INSERT INTO delayed_revocations AS old (partition_id, task_id, revoked_at, scopes)
    SELECT *, statement_timestamp(), %(scopes)s::text[] FROM unnest(%(partitions)s::int2[], %(ids)s::text[])
    ON CONFLICT (partition_id, task_id) DO UPDATE SET revoked_at = excluded.revoked_at,
        scopes = CASE WHEN old.scopes IS NOT NULL AND excluded.scopes IS NOT NULL
                      THEN ARRAY(SELECT DISTINCT unnest(old.scopes || excluded.scopes)) END
    RETURNING partition_id, task_id
)
UPDATE delayed_tasks t SET status = 'cancelled', {RELEASE_NOW}
FROM revoked r WHERE (t.partition_id, t.task_id) = (r.partition_id, r.task_id) AND lower(status) IN ('waiting', 'failed')
    AND {_reaches("%(scopes)s::text[]")}
"""

# Index: delayed_stamp_revocations_pkey.
NOTE_REVOKED_STAMPS = """
INSERT INTO delayed_stamp_revocations AS old (stamp, scopes, sent_before, revoked_at)
SELECT unnest(%(stamps)s::text[]), %(scopes)s::text[], %(before)s, statement_timestamp()
ON CONFLICT (stamp, scopes) DO UPDATE SET sent_before = greatest(old.sent_before, excluded.sent_before), revoked_at = excluded.revoked_at
"""

# Index: delayed_tasks_stamps.
REVOKE_STAMPED = f"""
UPDATE delayed_tasks SET status = 'cancelled', {RELEASE_NOW}
WHERE ctid = ANY(ARRAY(
    SELECT ctid FROM delayed_tasks t WHERE stamps ?| %(stamps)s::text[] AND lower(status) IN ('waiting', 'failed') AND {IN_SHARD}
        AND {_reaches("%(scopes)s::text[]")} AND coalesce(coalesce(sent_at, received_at) <= %(before)s::timestamptz, true) LIMIT %(limit)s
)) AND {CHANGEABLE}
"""

# Index: delayed_tasks_release. Cost: one entry.
NEXT_RELEASE = f"""
SELECT extract(epoch FROM release_at - statement_timestamp())::float8 FROM delayed_tasks
WHERE release_at IS NOT NULL AND {_SENDABLE} ORDER BY release_at LIMIT 1
"""

# Index: delayed_tasks_release. `release_at` becomes the end of the lease, after which the row is claimed again.
# Tombstones are read again, because a revocation does not change a row while it is claimed.
CLAIM = f"""
WITH due AS (
    SELECT ctid, status, octet_length(message) AS size FROM delayed_tasks
    WHERE release_at <= statement_timestamp() AND {_SENDABLE}
    ORDER BY release_at LIMIT %(limit)s FOR UPDATE OF delayed_tasks SKIP LOCKED
), sized AS (
    SELECT ctid AS row_id, status AS previous_status, sum(size) OVER (ROWS UNBOUNDED PRECEDING) - size AS bytes_before FROM due
)
UPDATE delayed_tasks t
SET release_at = statement_timestamp() + %(lease)s,
    status = CASE
        WHEN status NOT IN ('waiting', 'sending') THEN status
        WHEN {_HAS_REVOKED_ID} THEN 'cancelled'
        WHEN status = 'waiting' AND expires_at <= statement_timestamp() THEN 'expired'
        ELSE 'sending' END
FROM sized WHERE t.ctid = row_id AND bytes_before < %(bytes)s
RETURNING partition_id, task_id, sequence, status, due_at, expires_at, statement_timestamp(), message, previous_status
"""

# Index: delayed_tasks_pkey. An outcome that is not final keeps the lease, and the task is claimed again after it.
RECORD = """
UPDATE delayed_tasks t
SET status = o.status, error = o.error,
    message = CASE WHEN NOT o.is_final OR o.status = 'failed' THEN message END,
    release_at = CASE WHEN NOT o.is_final THEN release_at END,
    ended_at = CASE WHEN o.is_final THEN statement_timestamp() END
FROM unnest(%b::int2[], %b::text[], %b::int8[], %b::text[], %b::text[], %b::bool[]) AS o (partition_id, task_id, sequence, status, error, is_final)
WHERE (t.partition_id, t.task_id, t.sequence) = (o.partition_id, o.task_id, o.sequence) AND t.ended_at IS NULL
  AND (t.status <> 'cancelled' OR o.status = 'cancelled')
"""

# Index: delayed_tasks_name, skipping from team to team. Cost: one entry for each task that is not sent yet.
SHARD_COUNTS = f"""
WITH RECURSIVE teams (namespace) AS (
    SELECT min(namespace) FROM delayed_tasks
    UNION ALL
    SELECT (SELECT min(namespace) FROM delayed_tasks WHERE namespace > teams.namespace) FROM teams WHERE namespace IS NOT NULL
)
SELECT status, sum(tasks)::int8, greatest(extract(epoch FROM statement_timestamp() - min(due_at)), 0)::float8
FROM teams, LATERAL (
    SELECT status, count(*) AS tasks, min(due_at) AS due_at FROM delayed_tasks t
    WHERE t.namespace = teams.namespace AND status IN ('waiting', 'sending', 'failed') AND {IN_SHARD} GROUP BY status
) t GROUP BY status
"""
