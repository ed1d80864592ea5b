-- Return the ID that a run shares with the later runs that repair it.
CREATE OR REPLACE FUNCTION lineage_of(job uuid, at timestamptz)
RETURNS uuid LANGUAGE sql STABLE PARALLEL SAFE
AS $$
SELECT md5(job::text || (extract(epoch FROM at) * 1000000)::int8::text)::uuid
$$;
