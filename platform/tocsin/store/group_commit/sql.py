"""Statements of the group commit. Each takes a JSON array of rows and returns the numbers (`n`) of those written."""

from tocsin.store.access.audit import COLUMNS
from tocsin.store.jobs.sql import FIELDS, INSERTS
from tocsin.store.transitions.creation import START_PARTS
from tocsin.store.workflows.sql import is_closing

NOW = "SELECT clock_timestamp()"

_REQUEST = """n int4, event_id uuid, actor text, operation text, target text, request_id text, reason text, change jsonb,
    key text, former_key text, key_lock int8, key_partition int2, fingerprint text, status int2, headers jsonb, body text"""
# Index: idempotency_keys_pkey, shard_moves_pkey. An expired key that is not deleted yet counts as used.
_IS_USUAL = """
    NOT EXISTS (SELECT FROM idempotency_keys k WHERE k.partition_id = i.partition_id AND k.key IN (i.key, i.former_key) OFFSET 0)
    AND NOT EXISTS (SELECT FROM idempotency_keys k WHERE k.partition_id = i.key_partition AND k.key = 'bound:' || i.key OFFSET 0)
    AND NOT EXISTS (SELECT FROM shard_moves m WHERE m.partition_id IN (i.partition_id, i.key_partition)
                    AND (m.moved_to IS NOT NULL OR m.lease_until > clock_timestamp()) OFFSET 0)
    AND (i.key IS NULL OR pg_try_advisory_xact_lock(i.key_lock))"""
_BINDINGS = """
binding AS (
    INSERT INTO idempotency_keys (partition_id, key, fingerprint, status, headers, body)
    SELECT key_partition, 'bound:' || key, decode(fingerprint, 'hex'), 0, '{}', '' FROM accepted WHERE key_partition IS NOT NULL
)"""
_RECORDS = f"""
audit AS (
    INSERT INTO audit_events ({COLUMNS}) SELECT {COLUMNS} FROM accepted
), response AS (
    INSERT INTO idempotency_keys (partition_id, key, fingerprint, status, headers, body)
    SELECT partition_id, key, decode(fingerprint, 'hex'), status, headers, convert_to(body, 'UTF8') FROM accepted WHERE key IS NOT NULL
)"""

# A started workflow also gets its run, under the lock of `workflow_id_locks`.
CREATE = f"""
WITH input AS MATERIALIZED (
    SELECT * FROM jsonb_to_recordset(%(rows)s::jsonb) AS i ({FIELDS}, delayed_to timestamptz, start_key text, {_REQUEST})
    WHERE {_IS_USUAL}
      AND (workflow_kind <> 'started' OR pg_try_advisory_xact_lock(hashtext('tocsin workflow'), hashtext(namespace || '/' || name)))
), {INSERTS}, new_run AS (
    SELECT partition_id, job_id, at AS scheduled_at, at, 'manual' AS origin, 1 AS version, tier, task_kind,
           overlap <> 'allow' AS has_overlap_policy, NULL::timestamptz AS rerun_of, NULL::json AS task, delayed_to,
           namespace || '/' || concurrency_key AS limit_key, start_key
    FROM accepted WHERE workflow_kind = 'started'
), {START_PARTS}, {_BINDINGS}, {_RECORDS}
SELECT n FROM accepted
"""

# For keys whose partition is in another shard than the new job.
BIND = f"""
WITH accepted AS MATERIALIZED (
    SELECT * FROM jsonb_to_recordset(%(rows)s::jsonb) AS i (partition_id int2, {_REQUEST}) WHERE {_IS_USUAL}
), {_BINDINGS}
SELECT n FROM accepted
"""

# Locks the workflows in the order of their keys. `tell_workflow` returns false for one that has ended.
SEND = f"""
WITH input AS MATERIALIZED (
    SELECT * FROM jsonb_to_recordset(%(rows)s::jsonb)
        AS i (partition_id int2, namespace text, at timestamptz, job_id uuid, scheduled_at timestamptz, kind text, item text,
              data jsonb, {_REQUEST})
    WHERE {_IS_USUAL}
    ORDER BY partition_id, job_id, scheduled_at, n
), accepted AS MATERIALIZED (
    SELECT * FROM input i WHERE CASE WHEN {is_closing("i.partition_id", "i.job_id", "i.scheduled_at", "ON_DAYS(r.scheduled_at)")} THEN false
                                     ELSE tell_workflow(partition_id, job_id, scheduled_at, kind, item, data) END
), {_RECORDS}
SELECT n FROM accepted
"""
