-- Return the job ID of a workflow's activities and children. `tocsin.ids.own_run` computes the same ID.
CREATE OR REPLACE FUNCTION own_job_id(part smallint, job uuid, nominal timestamptz)
RETURNS uuid LANGUAGE sql IMMUTABLE
AS $$
SELECT (left(hex, 12) || '8' || left(md5(hex || (extract(epoch FROM nominal) * 1000000)::int8), 16)
        || lpad(to_hex(part::int4), 3, '0'))::uuid
FROM (SELECT replace(job::text, '-', '') AS hex) AS j
$$;
