"""Expressions that leave out large values; `store/attempts/large_tasks.py` explains outlines."""

from tocsin.workflows.values.exact_json import EXACT, OMITTED
from tocsin.workflows.values.json_text import LARGE_BYTES

LARGE_STORED_BYTES = LARGE_BYTES // 8  # after compression
_IS_OUTLINED_JOB = "j.json_body IS NOT NULL AND NOT j.definition #> '{task,workflow}' ?| '{args,kwargs}'"
# Whether the run `r` of the job `j` has only an outline of its task.
IS_OUTLINE = f"""(CASE WHEN r.own IS NOT NULL THEN r.changed_task IS NOT NULL
    ELSE r.changed_task IS NULL AND r.task_patches IS NULL AND {_IS_OUTLINED_JOB} END IS TRUE)"""
# The task of the workflow `r` with its arguments. `r` may be a row of `live_runs`, and jsonb cannot store NUL.
WHOLE_TASK = f"""CASE WHEN r.own IS NOT NULL THEN coalesce((
        SELECT replace(x.changed_task::text, 'u0000', 'ufffd')::jsonb FROM runs x
        WHERE x.partition_id = r.partition_id AND x.job_id = r.job_id AND x.scheduled_at = r.scheduled_at
          AND ON_DAYS(x.scheduled_at)), r.own -> 'task')
    WHEN {_IS_OUTLINED_JOB}
    THEN jsonb_build_object('workflow', j.definition #> '{{task,workflow}}' || j.json_body::jsonb)
    ELSE j.definition -> 'task' END"""
# The column `data` of an event or a message; with `is_brief`, a placeholder replaces its large values.
EVENT_DATA = f"""CASE WHEN :is_brief
         AND greatest(pg_column_size(data), octet_length(data ->> '{EXACT}')) > {LARGE_BYTES}
    THEN data - ARRAY['{EXACT}', 'kwargs', 'result', 'value', 'task', 'calls']
         || jsonb_build_object('args', jsonb_build_array(jsonb_build_object('{OMITTED}', true)))
    ELSE data END"""
