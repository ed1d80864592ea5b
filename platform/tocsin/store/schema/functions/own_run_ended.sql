-- Pass the end of an activity or child to its workflow, unless the workflow has cancelled it.
-- Also remove the arguments of an activity with `record_args=False`.
CREATE OR REPLACE FUNCTION own_run_ended()
RETURNS trigger LANGUAGE plpgsql
SET plan_cache_mode = force_custom_plan
AS $$
BEGIN
    IF NEW.own ? 'recordArgs' THEN
        UPDATE runs SET own = own #- '{task,activity,args}' #- '{task,activity,kwargs}' #- '{task,activity,exact}',
                        changed_task = NULL
        WHERE partition_id = NEW.partition_id AND job_id = NEW.job_id AND scheduled_at = NEW.scheduled_at;
    END IF;
    IF NEW.reason = 'cancelled' AND NEW.error IN ('its workflow has ended', 'its workflow gave it up') THEN
        RETURN NULL;
    END IF;
    PERFORM tell_workflow(NEW.partition_id, (NEW.own #>> '{of,job}')::uuid, (NEW.own #>> '{of,at}')::timestamptz,
        CASE NEW.task_kind WHEN 'workflow' THEN 'child_ended' ELSE 'activity_ended' END, NEW.own ->> 'seq', NULL);
    RETURN NULL;
END
$$;
