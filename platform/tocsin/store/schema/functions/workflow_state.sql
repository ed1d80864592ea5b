-- Return the first column of the indexes of workflows; see live_runs.py.
-- If you change a result, a migration must rebuild those indexes.
CREATE OR REPLACE FUNCTION workflow_state(kind text, status text, reason text, attempt integer, own jsonb)
RETURNS text LANGUAGE sql IMMUTABLE PARALLEL SAFE
AS $$
SELECT CASE WHEN kind <> 'workflow' AND own IS NULL OR status IN ('succeeded', 'skipped') THEN NULL
            WHEN status IN ('failed', 'cancelled') THEN CASE WHEN kind = 'workflow' THEN status END
            WHEN reason = 'handed_over' OR kind <> 'workflow' AND attempt >= 3 THEN 'troubled'
            WHEN kind = 'workflow' THEN 'live' END
$$;
