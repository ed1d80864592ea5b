-- Return the delay of one scheduled time of a job. Python computes the same value.
CREATE OR REPLACE FUNCTION jitter_of(job_id uuid, nominal timestamptz, jitter_us bigint)
RETURNS interval LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$
SELECT div(
    jitter_us::numeric * (
        'x' || substr(
            md5(job_id::text || chr(58) || (extract(epoch FROM nominal) * 1000000)::bigint::text), 1, 8
        )
    )::bit(32)::bigint, 4294967296
)::bigint * interval '1 microsecond'
$$;
