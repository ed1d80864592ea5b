-- Keep the copy of an old live run in `old_live_runs` up to date; see live_runs.py.
-- An update of a live run inserts no copy: another trigger of the same statement may already have ended the run.
CREATE OR REPLACE FUNCTION copy_live_run()
RETURNS trigger LANGUAGE plpgsql
AS $$
BEGIN
    IF TG_OP = 'DELETE' OR NEW.finished_at IS NOT NULL THEN
        DELETE FROM old_live_runs WHERE partition_id = OLD.partition_id AND job_id = OLD.job_id
            AND scheduled_at = OLD.scheduled_at;
    ELSIF TG_OP = 'INSERT' OR OLD.finished_at IS NOT NULL THEN
        INSERT INTO old_live_runs (partition_id, job_id, scheduled_at, created_at, own, status, origin, attempt,
            job_version, tier, task_kind, limited, fired_at, started_at, attempt_started_at, finished_at,
            lease_token, lease_expires_at, reason, error, suspension, past_attempts, poll_url, rerun_of,
            stands_for, account, labels, release, is_pinned, republished_at)
        SELECT partition_id, job_id, scheduled_at, created_at, own, status, origin, attempt, job_version, tier,
            task_kind, limited, fired_at, started_at, attempt_started_at, finished_at, lease_token,
            lease_expires_at, reason, error, suspension, past_attempts, poll_url, rerun_of, stands_for, account,
            labels, release, is_pinned, republished_at FROM (SELECT NEW.*) run ON CONFLICT DO NOTHING;
    ELSE
        UPDATE old_live_runs SET status = NEW.status, origin = NEW.origin, attempt = NEW.attempt,
            job_version = NEW.job_version, tier = NEW.tier, task_kind = NEW.task_kind, limited = NEW.limited,
            fired_at = NEW.fired_at, started_at = NEW.started_at, attempt_started_at = NEW.attempt_started_at,
            finished_at = NEW.finished_at, lease_token = NEW.lease_token, lease_expires_at = NEW.lease_expires_at,
            reason = NEW.reason, error = NEW.error, suspension = NEW.suspension,
            past_attempts = NEW.past_attempts, poll_url = NEW.poll_url, rerun_of = NEW.rerun_of,
            stands_for = NEW.stands_for, account = NEW.account, labels = NEW.labels, release = NEW.release,
            is_pinned = NEW.is_pinned, republished_at = NEW.republished_at
        WHERE partition_id = OLD.partition_id AND job_id = OLD.job_id AND scheduled_at = OLD.scheduled_at;
    END IF;
    RETURN NULL;
END
$$;
