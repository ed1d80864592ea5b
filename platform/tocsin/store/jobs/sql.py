"""Statement that creates jobs, and its parts for `store/group_commit`."""

# Fields of a row of `creation.new_job`.
FIELDS = """partition_id int2, job_id uuid, namespace text, name text, at timestamptz, json_body text, owner text,
    labels jsonb, definition jsonb, extras jsonb, jitter_us int8, task_kind text, tier text, pool text, timeout_us int8,
    overlap text, gate text, max_running int4, queue_limit int4, paused bool, spec_id int8, spec jsonb,
    fire_at timestamptz, scheduled_at timestamptz, limited bool, sort text, secrets text[], upstreams text[], levels jsonb,
    checked_to timestamptz"""
# Inserts the rows of `input`; `accepted` has those whose name was free. Index: jobs_name, specs_pkey.
INSERTS = """
job AS (
    INSERT INTO jobs (partition_id, job_id, namespace, name, created_at, updated_at, json_body, json_version, owner, labels,
                      definition, extras, jitter_us, task_kind, tier, pool, timeout_us, overlap, gate, max_running,
                      queue_limit, paused, spec_id)
    SELECT partition_id, job_id, namespace, name, at, at, json_body::json, 1, owner, labels, definition, extras, jitter_us,
           task_kind, tier, pool, timeout_us, overlap, gate, max_running, queue_limit, paused, spec_id
    FROM input i WHERE coalesce((SELECT s.spec = i.spec FROM specs s WHERE s.spec_id = i.spec_id), true)
    ORDER BY partition_id, namespace, name
    ON CONFLICT (partition_id, namespace, name) WHERE deleted_at IS NULL DO NOTHING RETURNING job_id
), accepted AS MATERIALIZED (
    SELECT * FROM input WHERE (job_id IN (SELECT job_id FROM job)) IS TRUE
), spec AS (
    INSERT INTO specs (spec_id, spec) SELECT spec_id, spec FROM accepted WHERE spec_id IS NOT NULL
    ORDER BY spec_id ON CONFLICT DO NOTHING
), schedule_trigger AS (
    INSERT INTO triggers (partition_id, fire_at, job_id, scheduled_at, kind, job_version, spec_id, jitter_us, limited)
    SELECT partition_id, fire_at, job_id, scheduled_at, 'schedule', 1, spec_id, jitter_us, limited
    FROM accepted WHERE fire_at IS NOT NULL
), workflow AS (
    INSERT INTO workflow_jobs (partition_id, job_id, sort, created_at)
    SELECT partition_id, job_id, sort, at FROM accepted WHERE task_kind = 'workflow'
), secret AS (
    INSERT INTO secret_uses (partition_id, job_id, namespace, name)
    SELECT partition_id, job_id, namespace, unnest(secrets) FROM accepted
), upstream AS (
    INSERT INTO upstream_uses (partition_id, job_id, namespace, name)
    SELECT partition_id, job_id, namespace, unnest(upstreams) FROM accepted
), service_level AS (
    INSERT INTO checks (partition_id, job_id, level, within_us, checked_to, check_at)
    SELECT partition_id, job_id, l.key, l.value::int8, greatest(checked_to, at - l.value::int8 * interval '1 microsecond'), at
    FROM accepted, jsonb_each(levels) l
)"""
CREATE = f"""
WITH input AS MATERIALIZED (SELECT * FROM jsonb_to_recordset(%s::jsonb) AS i ({FIELDS})), {INSERTS}
SELECT job_id FROM accepted
"""
