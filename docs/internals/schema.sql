-- Schema of one shard, revision 0075. Generated from a migrated database by `make docs`; for reading only.
--
-- `partition_id` is one of the 1,024 partitions of jobs, and `namespace` is the team. A run is identified by
-- `partition_id`, `job_id` and `scheduled_at`. Names that end in `_us` are microseconds. Tables with PARTITION BY have
-- a part for each UTC day. There are no foreign keys. The functions are in `store/schema/functions`.

-- The few distinct (schedule, catch-up policy) pairs that jobs share.
CREATE TABLE specs (
    spec_id bigint NOT NULL,  -- A hash of the text, so that a spec has the same number in every shard.
    spec jsonb NOT NULL,
    PRIMARY KEY (spec_id)
);

-- Definitions of jobs, with copies of the fields that statements filter by or copy to runs.
CREATE TABLE jobs (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    namespace text NOT NULL,
    name text NOT NULL,
    owner text NOT NULL,
    labels jsonb NOT NULL DEFAULT '{}'::jsonb,
    definition jsonb NOT NULL,  -- the canonical document
    version integer NOT NULL DEFAULT 1,  -- rises with every edit
    spec_id bigint,  -- NULL: manual runs only
    jitter_us bigint NOT NULL DEFAULT 0,
    task_kind text NOT NULL,
    tier text NOT NULL,
    timeout_us bigint NOT NULL,
    overlap text NOT NULL,  -- the overlap policy; `allow` for a job with a concurrency key
    max_running integer NOT NULL,  -- of the overlap policy or the concurrency limit
    queue_limit integer NOT NULL,  -- most runs that may wait
    paused boolean NOT NULL DEFAULT false,
    pause_reason text,
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    updated_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    deleted_at timestamptz,  -- deleted jobs keep their row for the history and late runs
    pool text NOT NULL DEFAULT 'default'::text,
    gate text,  -- the concurrency key; NULL: no limit shared with other jobs
    -- Body or arguments of the task if jsonb would change them. Valid only for the version `json_version`, because an
    -- older release that edits the job leaves both columns unchanged.
    json_body json,
    json_version integer,
    -- Fields that the previous release does not know (`EXTRAS` in `model/job.py`), in a column that its edits leave
    -- unchanged. NULL: none.
    extras jsonb,
    early_times timestamptz[],  -- coming times for which a run was requested
    PRIMARY KEY (partition_id, job_id)
);
-- For store/schema/old_rows.py (RULES).
CREATE INDEX jobs_deleted ON jobs (deleted_at) WHERE deleted_at IS NOT NULL;
-- For store/dependencies/sql.py (JOBS); store/jobs/listing.py (deleted_ids); store/jobs/records.py
-- (deleted_namesake); celery_beat/synchronize.py (_DELETED).
CREATE INDEX jobs_deleted_name ON jobs (partition_id, namespace, name) WHERE deleted_at IS NOT NULL;
-- For store/jobs/listing.py (conditions); store/jobs/search.py (_of_state, _indexed); store/runs/recent.py
-- (few_jobs); store/workflows/listing_sql.py (FEW_BY_NAME).
CREATE INDEX jobs_filters ON jobs (namespace, paused, task_kind, owner) WHERE deleted_at IS NULL;
-- For diagnosis/waiting_work.py (_EXISTING); store/access/usage.py (_AMONG); store/dependencies/neighbours.py
-- (neighbours); store/dependencies/sql.py (JOBS); store/dependencies/uses.py (check_circle); store/jobs/listing.py
-- (_page_conditions, by_names); store/jobs/records.py (get); store/jobs/sql.py (INSERTS);
-- store/notifications/channels.py (_CHANNEL); store/workflows/lookup.py (_CURRENT); routes/job_checks.py
-- (excluded_now).
CREATE UNIQUE INDEX jobs_name ON jobs (partition_id, namespace, name) WHERE deleted_at IS NULL;
-- For store/runs/backlog.py (_USED).
CREATE INDEX jobs_newest ON jobs (job_id) WHERE deleted_at IS NULL;
-- For store/notifications/channel_uses.py (_USES).
CREATE INDEX jobs_notify ON jobs (namespace, updated_at) WHERE extras ? 'notify' AND deleted_at IS NULL;
-- For store/schema/old_rows.py (RULES).
CREATE INDEX jobs_once ON jobs (updated_at) WHERE (definition -> 'schedule') ? 'at' AND deleted_at IS NULL;
-- Only on servers that have the extension pg_trgm. For store/jobs/listing.py (has_trigram, search_conditions,
-- _page_conditions); store/jobs/search.py (_indexed); store/runs/recent.py (few_jobs); store/workflows/listing_sql.py
-- (FEW_BY_NAME).
CREATE INDEX jobs_search ON jobs USING gin (name gin_trgm_ops) WITH (gin_pending_list_limit='128') WHERE deleted_at IS NULL;
-- For store/scheduled_times/due_jobs.py (_earliest_jobs); store/schema/old_rows.py (RULES).
CREATE INDEX jobs_spec ON jobs (spec_id) WHERE spec_id IS NOT NULL;
-- For diagnosis/teams.py (_TEAMS_OF_JOBS); store/access/usage.py (_COUNTS); store/cluster/teams.py (_TEAMS);
-- store/jobs/listing.py (partial); store/jobs/search.py (_of_state, _job_before_newest, whole_jobs);
-- store/runs/recent.py (few_jobs); store/scheduled_times/calendar.py (jobs_by_spec, _NEXT_BY_JOB);
-- store/scheduled_times/due_jobs.py (_earliest_jobs); celery_beat/django_state.py (_JOBS).
CREATE INDEX jobs_team ON jobs (namespace, job_id) WHERE deleted_at IS NULL;
CREATE TRIGGER record_event AFTER INSERT OR UPDATE OF paused, updated_at ON jobs FOR EACH ROW WHEN (new.paused AND new.extras ? 'notify') EXECUTE FUNCTION record_job_event('pause');
CREATE TRIGGER workflow_edited AFTER UPDATE OF definition ON jobs FOR EACH ROW WHEN ((old.definition #>> '{task,workflow,name}'::text[]) <> (new.definition #>> '{task,workflow,name}'::text[])) EXECUTE FUNCTION workflow_edited();

-- What is due next: the next time of each schedule, and each run that waits to be queued.
CREATE TABLE triggers (
    partition_id smallint NOT NULL,
    fire_at timestamptz NOT NULL,  -- when a node acts; later than `scheduled_at` by jitter or backoff
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    kind text NOT NULL,  -- `schedule` creates a run, `run` queues one that exists
    job_version integer NOT NULL,  -- a `schedule` trigger of another version is not fired
    attempt integer NOT NULL DEFAULT 1,  -- that the run is queued for
    spec_id bigint,
    -- The job's longest jitter, or a former one if the time was due when an edit shortened it.
    jitter_us bigint NOT NULL DEFAULT 0,
    -- Whether it needs admission: an overlap policy or upstream jobs may hold the run back.
    limited boolean NOT NULL DEFAULT false,
    -- The scheduled time is in the key because two retries of one job may be due at the same time.
    PRIMARY KEY (partition_id, fire_at, job_id, scheduled_at)
);
-- For store/access/usage.py (_HAS_ENDED); store/dependencies/sql.py (JOBS); store/edits/job_edits.py (_TRIGGERS,
-- _lock); store/edits/stopping.py (_WITHDRAW); store/jobs/listing.py (partial, by_names); store/jobs/records.py
-- (get); store/jobs/search.py (whole_jobs); store/jobs/sql.py (UPDATE); store/runs/backoff.py (_END);
-- store/runs/cancellation.py (lock_run_triggers); store/runs/reading.py (_GET, assembled);
-- store/scheduled_times/calendar.py (_NEXT_BY_JOB); store/service_levels/sql.py (LOCK); store/transitions/attempts.py
-- (_NEXT_RUN_IN); store/transitions/edits.py (LIVE_TIMES, RESUME); store/transitions/queueing.py (WITHDRAW_PLACES);
-- store/transitions/workflows.py (STOP_CHILDREN); store/workflows/lost_requests.py (HAS_LOST_REQUEST);
-- store/workflows/messages.py (_IS_WAITING); store/workflows/retries.py (_END_BACKOFFS); store/workflows/sql.py
-- (HAND_OVER); store/workflows/waits.py (_WORKFLOWS, _PENDING); celery_beat/django_state.py (_JOBS).
CREATE INDEX triggers_job ON triggers (partition_id, job_id);

-- One row for each scheduled time, manual start, workflow and activity, with its current attempt.
CREATE TABLE runs (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    status text NOT NULL,  -- a RunStatus
    origin text NOT NULL,  -- a RunOrigin
    attempt integer NOT NULL DEFAULT 0,  -- the current or last attempt
    job_version integer NOT NULL,
    tier text NOT NULL,
    task_kind text NOT NULL,
    -- Whether the run counts for an overlap policy of its job. Only such runs lock the job when they end.
    limited boolean NOT NULL DEFAULT false,
    cancel_requested boolean NOT NULL DEFAULT false,
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    fired_at timestamptz,  -- when it last became queued
    started_at timestamptz,  -- start of the first attempt
    attempt_started_at timestamptz,
    deadline_at timestamptz,  -- end of the attempt's timeout
    finished_at timestamptz,
    lease_owner text,  -- Worker of the attempt. A callback adds a prefix; see `store/earlier_releases.py`.
    lease_token uuid,  -- new for each claim; a result must match it
    lease_expires_at timestamptz,
    http_status smallint,
    reason text,  -- a Reason: why it has failed, waits or was skipped
    error text,
    rerun_of timestamptz,  -- scheduled time of the run that this one repeats
    output_type text,  -- Output of the last attempt when it is short and complete; otherwise it is in `run_outputs`.
    output bytea,
    past_attempts integer,  -- attempts before the run was redriven; NULL when it was not
    poll_url text,  -- URL at which the attempt's target is polled, until `poll_until`
    poll_until timestamptz,
    progress smallint,  -- percent, as reported by the target
    progress_note text,
    sent_secrets bytea,  -- encrypted; see `store/secrets/sent`
    own jsonb,  -- Task of an activity or child workflow; NULL: the run executes its job's task.
    has_own boolean,  -- whether this workflow has started such runs; NULL: not yet
    deaths smallint,  -- workers lost since the workflow's last completed task
    labels jsonb,  -- set by the workflow's code; its job has further ones
    -- Scheduled time of a repair, or of a requested run if the time is older than the history.
    stands_for timestamptz,
    repeats smallint,  -- how often the run was repeated although it had succeeded
    upstreams jsonb,  -- runs that it waited for, with their outputs; see `store/dependencies`
    -- Task of the last attempt of a run with changes; NULL: the task of its job. JSON keeps the order of keys. With
    -- `own`: the whole task, if it is large (`store/attempts/large_tasks.py`).
    changed_task json,
    traceback json,  -- of `error`: a text, or the envelope of a codec
    account jsonb,  -- waits and earlier executions, only appended to; see `model/account.py`
    is_notification boolean,  -- a node has started this run of a channel for a notice; NULL: no
    wait_state json,  -- of a workflow after its last task; see `Execution.wait_state`
    begun_task json,  -- `task` of the job before an edit, and the `attempt` that continues with it
    -- Scheduled time that the task gets from the repeated run or its workflow. The run does not count for that time.
    kept_time timestamptz,
    release text,  -- whose workers get this workflow or activity; NULL: any worker of its pool
    is_pinned boolean,  -- a worker of that release has accepted the workflow; NULL: no
    start_key text,  -- hash of the request that has started this workflow; see `workflows/engine/identity`
    suspension text,  -- a Suspension: why no worker executes the current attempt; NULL once it has ended
    task_patches json,  -- which each attempt applies to the task of the job
    deferred_ms smallint,  -- from the end of the call to `finished_at`, if the worker was busy
    -- Of a Celery task that the run waits for; see `attempts/task_reports.py`. attempt that a Celery worker is
    -- executing
    begun_attempt integer,
    sent_attempt integer,  -- attempt that was sent, and whose lease has expired
    sent_token uuid,  -- token of that lease, valid until a later copy begins
    delivery jsonb,  -- last reported state; see `model/delivery.py`
    republished_at timestamptz,  -- when a node last sent its message again
    PRIMARY KEY (partition_id, job_id, scheduled_at)
) PARTITION BY RANGE (scheduled_at);
-- For store/runs/lateness.py (_LATE_INDEX_GAP, _older); store/schema/kept_runs.py (LATE, _IN_RETENTION).
CREATE INDEX runs_late ON runs (finished_at) WHERE (finished_at - scheduled_at) > '01:00:00'::interval;
-- For store/access/usage.py (_LIVE); store/attempts/sql.py (LOST, EXPIRED); store/cluster/state.py (_RUNS);
-- store/concurrency/sql.py (_IS_STOPPING); store/runs/backlog.py (ACTIVE); store/runs/lateness.py (_active);
-- store/runs/recent.py (_INDEXED); store/schema/kept_runs.py (IS_LIVE_SQL); store/schema/live_runs.py (_UNCOPIED);
-- store/transitions/details.py (SETTLE_QUEUED); store/transitions/edits.py (LIVE_TIMES);
-- store/workflows/release_needs.py (_MOVED_ACTIVITIES); celery_beat/django_state.py (_UNSENT).
CREATE INDEX runs_leased ON runs (partition_id, lease_expires_at) WHERE status = 'running';
-- For store/attempts/forwarding.py (CURRENT); store/attempts/sql.py (JOBS_WITH_WAITING_RUNS); store/cluster/state.py
-- (_RUNS); store/run_sql/overlap_queue.py (RELEASE_OF_JOBS); store/runs/summary.py; store/runs/wait_causes.py
-- (earlier_runs); store/runs/waiting.py (_OVERLAPPING); store/transitions/cancellation.py (REPLACE, DROP_OLDEST);
-- store/transitions/creation.py (FIRE_IDLE); store/transitions/edits.py (LIVE_TIMES); store/transitions/queueing.py
-- (WITHDRAW_PLACES); store/triggers/sql.py (COUNT_LIVE).
CREATE INDEX runs_limited ON runs (partition_id, job_id) WHERE limited AND (status = ANY (ARRAY['scheduled', 'waiting', 'queued', 'running']));
-- For store/runs/lateness.py (_recent, _sample); store/runs/recent.py (_INDEXED); store/schema/kept_runs.py
-- (IS_LIVE_SQL); store/schema/live_runs.py (_UNCOPIED).
CREATE INDEX runs_pending ON runs (scheduled_at) WHERE lower(status) = ANY (ARRAY['scheduled', 'waiting']);
-- For diagnosis/waiting_work.py (_AWAITED_TARGETS); store/access/usage.py (_LIVE); store/attempts/sql.py (UNCLAIMED,
-- RECENTLY_QUEUED); store/backfills/steps.py (CONTENDED); store/cluster/state.py (_RUNS); store/run_sql/stuck.py
-- (queued_runs_sql, _BUSY_PARTITIONS, workflows_sql); store/runs/backlog.py (_QUEUED, ACTIVE); store/runs/lateness.py
-- (_active); store/runs/recent.py (_INDEXED); store/runs/summary.py; store/runs/waiting.py (_QUEUED);
-- store/schema/kept_runs.py (IS_LIVE_SQL); store/schema/live_runs.py (_UNCOPIED); store/transitions/details.py
-- (SETTLE_QUEUED); store/transitions/edits.py (LIVE_TIMES); store/triggers/partitions.py (UNPUBLISHED, BEHIND);
-- store/workflows/waits.py (_PENDING); celery_beat/django_state.py (_UNSENT).
CREATE INDEX runs_queued ON runs (partition_id, fired_at) WHERE status = 'queued';
-- For counts by time. A BRIN index costs an insert next to nothing. For store/cluster/state.py (SESSION);
-- store/runs/hourly.py (_matching); store/shards/async_connections.py (_SESSION).
CREATE INDEX runs_recent ON runs USING brin (scheduled_at) WITH (pages_per_range='32', autosummarize='true');
-- For store/runs/lateness.py (_recent, _sample); store/runs/recent.py (_INDEXED).
CREATE INDEX runs_succeeded ON runs (scheduled_at, job_id) WHERE lower(status) = 'succeeded';
-- For store/runs/lateness.py (_recent, _sample); store/runs/recent.py (_INDEXED); store/schema/kept_runs.py
-- (_RESETTABLE).
CREATE INDEX runs_unusual ON runs (scheduled_at, job_id) WHERE status = ANY (ARRAY['failed', 'cancelled', 'skipped']);
-- For store/run_sql/stuck.py (workflows_sql, notify); store/schema/live_runs.py (WORKFLOW_STATE_SQL);
-- store/workflows/listing.py (WorkflowFilter, _Search); store/workflows/listing_sql.py (of_state);
-- store/workflows/live_histories.py (_PAGE); store/workflows/lost_requests.py (_LIVE); store/workflows/pins.py
-- (_UNBEGUN, _LOCK_UNBEGUN); store/workflows/release_needs.py (_OLDEST, _ASSIGNED); store/workflows/waits.py
-- (_PENDING).
CREATE INDEX runs_workflows ON runs (workflow_state(task_kind, status, reason, attempt, own), created_at, job_id, scheduled_at) WHERE workflow_state(task_kind, status, reason, attempt, own) IS NOT NULL;
ALTER TABLE runs ADD CONSTRAINT runs_lease CHECK ((lease_token IS NOT NULL) = (status = 'running')) NOT VALID;
ALTER TABLE runs ADD CONSTRAINT runs_status CHECK ( CASE WHEN finished_at IS NULL THEN status = ANY (ARRAY['scheduled', 'waiting', 'queued', 'running']) ELSE status = ANY (ARRAY['succeeded', 'failed', 'cancelled', 'skipped']) END) NOT VALID;
ALTER TABLE runs ADD CONSTRAINT runs_suspension CHECK (suspension = ANY (ARRAY['callback', 'pause', 'deployment'])) NOT VALID;
CREATE TRIGGER copy_delete AFTER DELETE ON runs FOR EACH ROW WHEN (old.finished_at IS NULL AND old.scheduled_at < copy_horizon()) EXECUTE FUNCTION copy_live_run();
CREATE TRIGGER copy_insert AFTER INSERT ON runs FOR EACH ROW WHEN (new.finished_at IS NULL AND new.scheduled_at < copy_horizon()) EXECUTE FUNCTION copy_live_run();
CREATE TRIGGER copy_update AFTER UPDATE ON runs FOR EACH ROW WHEN (new.scheduled_at < copy_horizon() AND (old.finished_at IS NULL OR new.finished_at IS NULL)) EXECUTE FUNCTION copy_live_run();
CREATE TRIGGER own_run_ended AFTER UPDATE OF status ON runs FOR EACH ROW WHEN (new.own ? 'of' AND (new.status = ANY (ARRAY['succeeded', 'failed', 'cancelled'])) AND old.status <> new.status) EXECUTE FUNCTION own_run_ended();
CREATE TRIGGER record_event AFTER UPDATE OF finished_at ON runs FOR EACH ROW WHEN (new.status = 'skipped' AND (new.reason = 'upstream' OR new.reason = 'replaced' AND new.attempt = 1)) EXECUTE FUNCTION record_job_event('skip');
CREATE TRIGGER record_output AFTER UPDATE OF finished_at ON runs FOR EACH ROW WHEN ((new.task_kind = ANY (ARRAY['command', 'docker', 'kubernetes'])) AND new.status = 'succeeded' AND new.own IS NULL) EXECUTE FUNCTION record_output_event();
CREATE TRIGGER workflow_ended AFTER UPDATE OF status ON runs FOR EACH ROW WHEN (new.has_own AND (new.status = ANY (ARRAY['succeeded', 'failed', 'cancelled'])) AND old.status <> new.status) EXECUTE FUNCTION workflow_ended();
CREATE TRIGGER workflow_restarted AFTER UPDATE OF task_kind, past_attempts, stands_for ON runs FOR EACH ROW WHEN (new.task_kind = 'workflow' AND (new.own IS NULL OR new.origin = 'workflow') AND (old.task_kind <> 'workflow' OR old.past_attempts IS DISTINCT FROM new.past_attempts OR old.stands_for IS DISTINCT FROM new.stands_for)) EXECUTE FUNCTION workflow_started();
CREATE TRIGGER workflow_started AFTER INSERT ON runs FOR EACH ROW WHEN (new.task_kind = 'workflow' AND (new.own IS NULL OR new.origin = 'workflow')) EXECUTE FUNCTION workflow_started();

-- Copies of the live runs of old days, which triggers write; see `store/schema/live_runs.py`.
CREATE TABLE old_live_runs (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    created_at timestamptz,
    own jsonb,
    status text,
    origin text,
    attempt integer,
    job_version integer,
    tier text,
    task_kind text,
    limited boolean,
    fired_at timestamptz,
    started_at timestamptz,
    attempt_started_at timestamptz,
    finished_at timestamptz,
    lease_token uuid,
    lease_expires_at timestamptz,
    reason text,
    error text,
    suspension text,
    past_attempts integer,
    poll_url text,
    rerun_of timestamptz,
    stands_for timestamptz,
    account jsonb,
    labels jsonb,
    release text,
    is_pinned boolean,
    republished_at timestamptz,
    PRIMARY KEY (partition_id, job_id, scheduled_at)
);
-- For store/schema/live_runs.py (COLUMNS).
CREATE INDEX old_live_runs_leased ON old_live_runs (partition_id, lease_expires_at) WHERE status = 'running';
-- For store/schema/live_runs.py (COLUMNS).
CREATE INDEX old_live_runs_limited ON old_live_runs (partition_id, job_id) WHERE limited;
-- These serve the statements that read the view `live_runs`, like the indexes of `runs` with the same suffixes. For
-- store/schema/live_runs.py (COLUMNS).
CREATE INDEX old_live_runs_queued ON old_live_runs (partition_id, fired_at) WHERE status = 'queued';
-- For store/schema/live_runs.py (COLUMNS, _DELETE_UNMAINTAINED); store/workflows/release_needs.py (_ASSIGNED).
CREATE INDEX old_live_runs_times ON old_live_runs (scheduled_at, job_id);
-- For store/schema/live_runs.py (COLUMNS); store/workflows/live_histories.py (_PAGE).
CREATE INDEX old_live_runs_workflows ON old_live_runs (workflow_state(task_kind, status, reason, attempt, own), created_at, job_id, scheduled_at) WHERE workflow_state(task_kind, status, reason, attempt, own) IS NOT NULL;

-- Attempts before the last one, which is in the row of the run.
CREATE TABLE attempts (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    attempt integer NOT NULL,
    started_at timestamptz,
    finished_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    lease_owner text,
    http_status smallint,
    reason text NOT NULL,
    error text,
    traceback json,
    PRIMARY KEY (partition_id, job_id, scheduled_at, attempt)
) PARTITION BY RANGE (scheduled_at);

-- Outputs of attempts that are too long for the row of the run.
CREATE TABLE run_outputs (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    attempt integer NOT NULL,
    content_type text,
    size bigint NOT NULL,  -- bytes received; more than stored when `truncated`
    truncated boolean NOT NULL,
    content bytea NOT NULL,
    PRIMARY KEY (partition_id, job_id, scheduled_at, attempt)
) PARTITION BY RANGE (scheduled_at);

-- Lines that programs print, in chunks; attempt -1 is the stream of a workflow.
CREATE TABLE run_logs (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    attempt integer NOT NULL,  -- attempt that started the container
    first_line integer NOT NULL,
    last_line integer NOT NULL,
    lines text NOT NULL,  -- JSON: number, time, stream and text of each line
    PRIMARY KEY (partition_id, job_id, scheduled_at, attempt, first_line)
) PARTITION BY RANGE (scheduled_at);

-- Histories of workflows: inputs and decisions, numbered without gaps.
CREATE TABLE workflow_events (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    number integer NOT NULL,
    kind text NOT NULL,
    at timestamptz NOT NULL,
    data jsonb NOT NULL,
    PRIMARY KEY (partition_id, job_id, scheduled_at, number)
) PARTITION BY RANGE (scheduled_at);
-- For store/workflows/messages.py (_UPDATE, _EARLIER_UPDATE, _ANSWERS); store/workflows/waiting.py (_READY).
CREATE INDEX workflow_events_updates ON workflow_events (partition_id, job_id, scheduled_at, (data ->> 'id')) WHERE kind = ANY (ARRAY['update', 'updated']);

-- Messages and results that are not in the history of their workflow yet.
CREATE TABLE workflow_inbox (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    kind text NOT NULL,
    item text NOT NULL,  -- ID of the message, or the number of the activity; a repetition has the same
    at timestamptz NOT NULL DEFAULT clock_timestamp(),
    data jsonb,
    answer jsonb,  -- answer to a query, until the client has read it
    PRIMARY KEY (partition_id, job_id, scheduled_at, kind, item)
);

-- Which jobs are workflows.
CREATE TABLE workflow_jobs (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    -- `job`: its task is a workflow. `started`: created for a workflow that was started without a job. `hidden`:
    -- created for the activities and children of a workflow. The last two are deleted with their last run.
    sort text NOT NULL,
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (partition_id, job_id)
);
-- For store/schema/old_rows.py (RULES).
CREATE INDEX workflow_jobs_age ON workflow_jobs (created_at) WHERE sort <> 'job';
-- For store/workflows/release_needs.py (_JOBS).
CREATE INDEX workflow_jobs_declared ON workflow_jobs (job_id) WHERE sort = 'job';

-- Identity of each run of a workflow, however it was started; written by triggers.
CREATE TABLE workflows (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    namespace text NOT NULL,
    name text NOT NULL,  -- of the job of its root
    path text NOT NULL,  -- IDs below the root, such as `/ship/3`; empty for the root itself
    function text NOT NULL,
    started_at timestamptz NOT NULL,  -- creation of the run
    root_job uuid NOT NULL,  -- The run at the top of its parents; itself without a parent.
    root_at timestamptz NOT NULL,
    repair_job uuid NOT NULL,  -- The run whose reset repairs this one: the nearest one that no parent awaits.
    repair_at timestamptz NOT NULL,
    lineage uuid NOT NULL,  -- the same for a run and all its resets
    parent_lineage uuid,
    -- Whether the name of its job selects this run; true for children. Concurrent starts of a declared job may leave
    -- two such runs until its next one, because a start never waits for a lock here.
    is_current boolean NOT NULL,
    replaced_by_job uuid,  -- The newest run that continues or repeats this one.
    replaced_by_at timestamptz,
    linked_job uuid,  -- Of a link: the workflow that it stands for; see `store/workflows/links.py`.
    linked_at timestamptz,
    is_stuck_notified boolean,  -- it or a child was stuck, and its job has `notify`; NULL: no
    PRIMARY KEY (partition_id, job_id, scheduled_at)
);
-- For store/schema/old_rows.py (RULES).
CREATE INDEX workflows_age ON workflows (started_at);
-- For store/workflows/listing_sql.py (FEW_BY_NAME); store/workflows/lookup.py (_CHILD).
CREATE INDEX workflows_children ON workflows (parent_lineage, "right"(path, 200)) WHERE parent_lineage IS NOT NULL;
-- For store/workflows/lookup.py (_CURRENT).
CREATE INDEX workflows_current ON workflows (job_id) WHERE is_current AND path = '';
-- For store/workflows/listing_sql.py (FEW_OF_TEAM, CURRENT).
CREATE INDEX workflows_team ON workflows (namespace, is_current, started_at, job_id, scheduled_at);

-- Parents of workflows that have an ID of their own, in the partition of that ID.
CREATE TABLE workflow_links (
    partition_id smallint NOT NULL,
    lineage uuid NOT NULL,  -- of the link
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    link_job uuid NOT NULL,  -- The newest run of the link, in the partition of the parent.
    link_at timestamptz NOT NULL,
    parent_run text,  -- NULL: the parent has not started the workflow, and only waits for it
    parent_id text,
    is_due boolean NOT NULL DEFAULT false,  -- The workflow has ended, and no node has woken the link yet.
    PRIMARY KEY (partition_id, lineage)
);
-- For store/workflows/link_wakeups.py (_DUE).
CREATE INDEX workflow_links_due ON workflow_links (partition_id) WHERE is_due;
-- For store/workflows/links.py (_STARTER); store/workflows/lookup.py (ID_COLUMNS).
CREATE INDEX workflow_links_run ON workflow_links (job_id, scheduled_at);

-- Ranges of scheduled times that have no run.
CREATE TABLE gaps (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    first_at timestamptz NOT NULL,
    last_at timestamptz NOT NULL,
    count bigint NOT NULL,
    at_least boolean NOT NULL,  -- whether counting has stopped at `count`
    job_version integer NOT NULL,
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    reason text,  -- a GapReason; NULL: missed in an outage
    spec_id bigint,  -- the schedule that named these times; NULL in gaps of older releases
    PRIMARY KEY (partition_id, job_id, first_at)
);
-- For store/scheduled_times/calendar.py (_missed); store/schema/old_rows.py (RULES).
CREATE INDEX gaps_last ON gaps (last_at);
-- For store/schema/old_rows.py (RULES).
CREATE INDEX gaps_spec ON gaps (spec_id) WHERE spec_id IS NOT NULL;
CREATE TRIGGER record_event AFTER INSERT ON gaps FOR EACH ROW WHEN (new.reason IS NULL) EXECUTE FUNCTION record_job_event('gap');

-- Service levels of jobs, and when to check them next; see `store/service_levels`.
CREATE TABLE checks (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    level text NOT NULL,  -- `start` or `succeed`
    within_us bigint NOT NULL,
    checked_to timestamptz NOT NULL,  -- the last scheduled time that was judged
    check_at timestamptz NOT NULL,
    searched_to timestamptz,  -- no run up to this time is left to judge; NULL: `checked_to`
    PRIMARY KEY (partition_id, job_id, level)
);
-- For store/service_levels/sql.py (DUE, LOCK).
CREATE INDEX checks_due ON checks (check_at);

-- Scheduled times that missed a service level.
CREATE TABLE breaches (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    level text NOT NULL,
    last_at timestamptz NOT NULL,  -- the last of `count` scheduled times that were missed together
    count bigint NOT NULL,
    deadline_at timestamptz NOT NULL,
    created_at timestamptz NOT NULL,
    cause text NOT NULL,
    recovered_at timestamptz,  -- when the run started or succeeded after all
    look_at timestamptz,  -- when to look for that again; NULL: no more
    PRIMARY KEY (partition_id, job_id, scheduled_at, level)
);
-- For store/schema/old_rows.py (RULES); store/service_levels/reading.py (newest_breaches).
CREATE INDEX breaches_newest ON breaches (created_at, job_id, scheduled_at, level);
-- For store/service_levels/sql.py (DUE, LOCK_BREACHES).
CREATE INDEX breaches_open ON breaches (look_at) WHERE look_at IS NOT NULL;
CREATE TRIGGER record_event AFTER INSERT ON breaches FOR EACH ROW WHEN (true) EXECUTE FUNCTION record_job_event('breach');

-- Daily counts of scheduled times by the verdict on their service level.
CREATE TABLE level_days (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    day date NOT NULL,  -- of the scheduled time, in UTC
    level text NOT NULL,
    checked bigint NOT NULL,
    breached bigint NOT NULL,
    excused bigint NOT NULL,
    PRIMARY KEY (partition_id, job_id, day, level)
);
-- For store/schema/old_rows.py (RULES); store/service_levels/reading.py (totals).
CREATE INDEX level_days_day ON level_days (day);

-- Which jobs a job runs after; most jobs have no row.
CREATE TABLE upstream_uses (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    namespace text NOT NULL,
    name text NOT NULL,
    PRIMARY KEY (partition_id, job_id, name)
);
-- For diagnosis/waiting_work.py (_UPSTREAM_JOBS); store/dependencies/neighbours.py (neighbours);
-- store/dependencies/uses.py (check_unused); store/schema/old_rows.py (_UPSTREAM_NAMES).
CREATE INDEX upstream_uses_name ON upstream_uses (namespace, name);

-- Runs that wait for the runs of other jobs.
CREATE TABLE upstream_waits (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    namespace text NOT NULL,
    since timestamptz NOT NULL,  -- previous scheduled time: the period begins after it
    names text[] NOT NULL,
    any_outcome boolean NOT NULL,
    give_up_at timestamptz NOT NULL,
    look_at timestamptz,  -- when to read the upstream jobs again; NULL: now
    PRIMARY KEY (partition_id, job_id, scheduled_at)
);

-- Times of upstream jobs that failed or were cancelled and have no repair; they outlive the history.
CREATE TABLE old_failures (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    run_at timestamptz NOT NULL,  -- as in `last_outcomes`
    status text NOT NULL,
    PRIMARY KEY (partition_id, job_id, scheduled_at)
);

-- Copy of an old run of each upstream job, which outlives the history.
CREATE TABLE last_outcomes (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    run_at timestamptz NOT NULL,  -- time in the run's key; differs if the run has `stands_for`
    status text NOT NULL,
    origin text NOT NULL,
    output bytea,
    output_size bigint,
    PRIMARY KEY (partition_id, job_id)
);

-- Past ranges of scheduled times that run again.
CREATE TABLE backfills (
    partition_id smallint NOT NULL,
    backfill_id uuid NOT NULL,
    job_id uuid NOT NULL,
    spec_id bigint NOT NULL,  -- the schedule at the start: later edits do not change the times
    namespace text NOT NULL,
    job_name text NOT NULL,
    again text NOT NULL,  -- which existing runs are repeated: `none`, `failed` or `all`
    state text NOT NULL,
    reason text,  -- of a pause or cancellation
    from_at timestamptz NOT NULL,
    to_at timestamptz NOT NULL,
    cursor timestamptz NOT NULL,  -- the last scheduled time that was examined
    most integer NOT NULL,  -- concurrent runs; 0: the row only locates a manual stand-in
    total integer NOT NULL,
    succeeded integer NOT NULL DEFAULT 0,
    failed integer NOT NULL DEFAULT 0,
    failures_in_row integer NOT NULL DEFAULT 0,
    live timestamptz[] NOT NULL DEFAULT '{}'::timestamp with time zone[],  -- keys of its unfinished runs
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    ended_at timestamptz,
    cancelled integer NOT NULL DEFAULT 0,
    PRIMARY KEY (partition_id, backfill_id)
);
-- For store/backfills/records.py (create); store/backfills/steps.py (OPEN); store/concurrency/sql.py (HELD);
-- store/dependencies/sql.py (JOBS); store/edits/stopping.py (_PAUSE_BACKFILLS).
CREATE INDEX backfills_open ON backfills (partition_id, backfill_id) WHERE ended_at IS NULL;
-- For store/backfills/records.py (page).
CREATE INDEX backfills_team ON backfills (namespace, backfill_id);

-- Owner of each partition in this shard.
CREATE TABLE partitions (
    partition_id smallint NOT NULL,
    epoch bigint NOT NULL DEFAULT 0,  -- the owner must know it to write
    owner text,
    -- Every run that became queued up to this instant has been confirmed by the broker.
    watermark timestamptz NOT NULL DEFAULT '-infinity'::timestamp with time zone,
    taken_at timestamptz,
    owner_report jsonb,  -- the owner's version and features; see `store/cluster/features.py`
    PRIMARY KEY (partition_id)
);

-- Which node acquired a partition, and when.
CREATE TABLE takeovers (
    partition_id smallint NOT NULL,
    taken_at timestamptz NOT NULL,
    node_id text NOT NULL,
    PRIMARY KEY (partition_id, taken_at)
);

-- Members of the Postgres coordinator (first shard only).
CREATE TABLE nodes (
    node_id text NOT NULL,
    zone text NOT NULL DEFAULT ''::text,
    expires_at timestamptz NOT NULL,
    started_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (node_id)
);

-- Assignment of partitions by the Postgres coordinator (first shard only).
CREATE TABLE partition_claims (
    partition_id smallint NOT NULL,
    node_id text NOT NULL,
    PRIMARY KEY (partition_id)
);

-- Workers that were seen lately (first shard only).
CREATE TABLE workers (
    worker_id text NOT NULL,
    tiers text[] NOT NULL,
    slots integer NOT NULL,
    running integer NOT NULL DEFAULT 0,
    started_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    expires_at timestamptz NOT NULL,
    hosts_down text[] NOT NULL DEFAULT '{}'::text[],
    duty text NOT NULL DEFAULT 'serving'::text,  -- state that an operator requested
    queues text[],  -- queues that it consumes; NULL for older workers
    version text,  -- of tocsin; NULL: older
    features text[],  -- that it can execute; NULL: older. See `store/cluster/features.py`
    release text,  -- of its workflows
    teams text[],  -- that it serves; see `model/served_teams.py`
    slot_holders jsonb,  -- targets with the most slots; see `store/cluster/workers.py`
    PRIMARY KEY (worker_id)
);

-- Celery apps that workers and beats have (first shard only).
CREATE TABLE celery_apps (
    namespace text NOT NULL,
    app text NOT NULL,
    pool text NOT NULL,
    tasks text[] NOT NULL,
    seen_at timestamptz NOT NULL,
    teams text[],  -- of the process that has registered it last
    broker text,
    destinations text[],  -- its queues, exchanges and routing keys
    PRIMARY KEY (namespace, app, pool)
);

-- Releases of workflow code that workers have registered (first shard only).
CREATE TABLE releases (
    name text NOT NULL,
    pools text[] NOT NULL,
    functions text[] NOT NULL,  -- of its workflows
    sources text[] NOT NULL,  -- see `workflows/team_code/sources`
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    activated_at timestamptz,  -- when it was last made current
    seen_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    teams text[],  -- of the worker that has registered it last
    parameters jsonb,  -- by function; see `model/parameters.py`
    activities text[] NOT NULL DEFAULT '{}'::text[],
    PRIMARY KEY (name)
);

-- Beats that have written the schedule of an app (first shard only).
CREATE TABLE celery_beats (
    beat_id uuid NOT NULL,
    namespace text NOT NULL,
    app text NOT NULL,
    started_at timestamptz NOT NULL,
    expires_at timestamptz NOT NULL,
    written jsonb NOT NULL,  -- rows of django-celery-beat by name; true: this beat has created it
    broker text,  -- hash of the address of the app's broker
    PRIMARY KEY (beat_id)
);

-- Responses to requests with an Idempotency-Key, which a repeated request receives again.
CREATE TABLE idempotency_keys (
    partition_id smallint NOT NULL,
    key text NOT NULL,
    fingerprint bytea NOT NULL,  -- hash of the request's body
    status smallint NOT NULL,
    headers jsonb NOT NULL,
    body bytea NOT NULL,
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (partition_id, key)
);
-- For store/moves/sql.py (FORGET_EXPIRED_KEYS); store/schema/old_rows.py (RULES).
CREATE INDEX idempotency_keys_age ON idempotency_keys (created_at);

-- Failed runs that were neither retried nor dismissed.
CREATE TABLE dead_runs (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    failed_at timestamptz NOT NULL,
    PRIMARY KEY (partition_id, job_id, scheduled_at)
);
-- For store/dead_letters/dead_runs.py (page); store/jobs/search.py (_of_state); store/runs/summary.py;
-- store/schema/days.py (_FORGET_FAILURES); store/schema/old_rows.py (RULES).
CREATE INDEX dead_runs_newest ON dead_runs (failed_at);
CREATE TRIGGER record_event AFTER INSERT OR UPDATE OF failed_at ON dead_runs FOR EACH ROW WHEN (true) EXECUTE FUNCTION record_job_event('failure');

-- Messages that no worker could read (first shard only).
CREATE TABLE dead_messages (
    message_id uuid NOT NULL,
    received_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    queue text NOT NULL,
    reason text NOT NULL,
    properties jsonb NOT NULL,  -- content type and encoding, headers
    body bytea NOT NULL,  -- only the beginning when `size` is greater
    size bigint NOT NULL,
    PRIMARY KEY (message_id)
);

-- Celery tasks with eta or countdown, one row for each wait.
CREATE TABLE delayed_tasks (
    partition_id smallint NOT NULL,  -- of the task ID
    task_id text NOT NULL,
    sequence bigint NOT NULL,  -- random, from the hook: a retry has the same task ID
    namespace text NOT NULL,
    task text NOT NULL,
    queue text NOT NULL,
    status text NOT NULL,
    args text NOT NULL,
    kwargs text NOT NULL,
    retries integer NOT NULL,
    stamps jsonb,  -- list of `name=value`
    due_at timestamptz NOT NULL,
    received_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    expires_at timestamptz,
    release_at timestamptz,  -- when to publish, or the end of the claim; NULL: nothing is left to publish
    ended_at timestamptz,
    error text,
    message bytea,  -- envelope and body as they were parked; NULL after they were sent
    control_exchange text,  -- of the app
    sent_at timestamptz,  -- by the caller's clock
    PRIMARY KEY (partition_id, task_id, sequence)
);
-- For store/delayed/listing.py (_CONDITIONS).
CREATE INDEX delayed_tasks_due ON delayed_tasks (namespace, status, due_at, sequence);
-- For store/schema/old_rows.py (RULES).
CREATE INDEX delayed_tasks_ended ON delayed_tasks (ended_at) WHERE ended_at IS NOT NULL;
-- For store/delayed/listing.py (_CONDITIONS, groups); store/delayed/sql.py (SHARD_COUNTS).
CREATE INDEX delayed_tasks_name ON delayed_tasks (namespace, status, task, due_at, sequence, partition_id);
-- For store/delayed/sql.py (NEXT_RELEASE, CLAIM).
CREATE INDEX delayed_tasks_release ON delayed_tasks (release_at) WHERE release_at IS NOT NULL;
-- For store/delayed/listing.py (_CONDITIONS); store/delayed/sql.py (REVOKE_STAMPED).
CREATE INDEX delayed_tasks_stamps ON delayed_tasks USING gin (stamps) WHERE stamps IS NOT NULL;

-- Revoked task IDs, for tasks that arrive after their revocation.
CREATE TABLE delayed_revocations (
    partition_id smallint NOT NULL,
    task_id text NOT NULL,
    revoked_at timestamptz NOT NULL,
    scopes text[],  -- teams and apps whose tasks it reaches; NULL: all
    PRIMARY KEY (partition_id, task_id)
);

-- Revoked stamps, for tasks that arrive after their revocation.
CREATE TABLE delayed_stamp_revocations (
    stamp text NOT NULL,  -- each shard has all of them
    scopes text[] NOT NULL,
    sent_before timestamptz NOT NULL,  -- by the caller's clock
    revoked_at timestamptz NOT NULL,
    PRIMARY KEY (stamp, scopes)
);

-- Secrets of teams, each encrypted with a data key of its own.
CREATE TABLE secrets (
    partition_id smallint NOT NULL,  -- of the name, like that of a job
    namespace text NOT NULL,
    name text NOT NULL,
    version integer NOT NULL,
    key_id text NOT NULL,  -- operator key that encrypts the data key
    wrapped_key bytea NOT NULL,
    content bytea NOT NULL,  -- encrypted
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    updated_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    PRIMARY KEY (partition_id, namespace, name)
);

-- Which secrets a job refers to; most jobs have no row.
CREATE TABLE secret_uses (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    namespace text NOT NULL,
    name text NOT NULL,
    PRIMARY KEY (partition_id, job_id, name)
);
-- For store/secrets/uses.py (users).
CREATE INDEX secret_uses_name ON secret_uses (namespace, name);

-- Tokens of the API (first shard only).
CREATE TABLE tokens (
    token_id text NOT NULL,
    namespace text NOT NULL,
    name text NOT NULL,
    role text NOT NULL,
    hash bytea NOT NULL,
    created_by text NOT NULL,
    created_at timestamptz NOT NULL,
    expires_at timestamptz,
    last_used_at timestamptz,
    revoked_at timestamptz,
    -- Whether a token of the operators' team may read other teams; NULL: it may, and is from before 0.3.0.
    all_teams boolean,
    PRIMARY KEY (token_id)
);

-- Audit log of changes through the API.
CREATE TABLE audit_events (
    partition_id smallint NOT NULL,
    event_id uuid NOT NULL,  -- begins with the time
    at timestamptz NOT NULL,
    namespace text NOT NULL,
    actor text NOT NULL,
    operation text NOT NULL,
    target text NOT NULL,
    reason text,
    change jsonb,
    request_id text NOT NULL,
    PRIMARY KEY (partition_id, event_id)
);
-- For store/schema/old_rows.py (RULES).
CREATE INDEX audit_events_age ON audit_events (at);
-- For store/access/audit.py (page).
CREATE INDEX audit_events_newest ON audit_events (namespace, event_id);
-- For store/access/audit.py (_clauses).
CREATE INDEX audit_events_target ON audit_events (namespace, "left"(target, 200), event_id);

-- One row: the identity of this database under any address, and its maintenance mode.
CREATE TABLE shard_identity (
    identity uuid NOT NULL DEFAULT gen_random_uuid(),
    halted_at timestamptz,  -- start of the maintenance; NULL: schedules are fired
    halt_reason text,
    last_halted_at timestamptz,  -- the maintenance before
    resumed_at timestamptz,
    first_shard uuid,  -- NULL in the first shard; see `store/shards/first_shard.py`
    PRIMARY KEY (identity)
);

-- Past times in which this shard fired nothing.
CREATE TABLE maintenance_windows (
    began_at timestamptz NOT NULL,
    ended_at timestamptz NOT NULL,
    reason text,
    PRIMARY KEY (began_at)
);

-- Where the partitions are that were moved, or are being moved.
CREATE TABLE shard_moves (
    partition_id smallint NOT NULL,
    -- Rises with each move of the partition, across all databases. 0: the settings determine its location.
    generation bigint NOT NULL DEFAULT 0,
    moved_to uuid,  -- NULL: the partition is in this database
    leaving_to uuid,  -- target of the move in progress
    mover uuid,  -- the process that has its lease
    lease_until timestamptz,  -- writes are refused until then
    PRIMARY KEY (partition_id)
);

-- Runs that wait for a permit of a concurrency limit.
CREATE TABLE gate_queue (
    partition_id smallint NOT NULL,
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    gate text NOT NULL,  -- key of the limit: `team/concurrency key`, or `team/` for a quota
    requested_at timestamptz,  -- gives the place in the queue; NULL: the scheduled time
    due_at timestamptz,  -- start of the wait; NULL: the scheduled time
    -- Rank of the run's tier, from 0 for `critical`; -1 for a run that has begun; 3 more without a worker.
    rank smallint,
    PRIMARY KEY (partition_id, job_id, scheduled_at)
);
-- For store/backfills/steps.py (CONTENDED); store/concurrency/sql.py (queue_order, LIMIT_KEYS, HEADS, RERANK);
-- store/runs/summary.py; store/runs/wait_causes.py (_AHEAD); store/runs/waiting.py (_WITHOUT_PERMIT).
CREATE INDEX gate_queue_order ON gate_queue (gate, rank, COALESCE(requested_at, scheduled_at), scheduled_at, job_id);
-- For nodes of 0.6.0. For store/earlier_releases.py.
CREATE INDEX gate_queue_requested ON gate_queue (gate, COALESCE(requested_at, scheduled_at), scheduled_at, job_id);
CREATE TRIGGER previous_release BEFORE INSERT OR UPDATE ON gate_queue FOR EACH ROW WHEN (new.rank IS NULL) EXECUTE FUNCTION rank_from_previous_release();

-- Messages of queued runs that no broker carries, or that a worker could not admit.
CREATE TABLE overflow (
    -- Without a partition: like a message of the broker, a row stays where it is when its run moves.
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    attempt integer NOT NULL,
    queue text NOT NULL,  -- of the broker
    task_kind text NOT NULL,
    target text NOT NULL,  -- that the run waits for; empty: it waits for any slot
    added_at timestamptz NOT NULL,
    taken_until timestamptz,  -- a worker is about to claim the run
    hint text,  -- target that the message has named
    PRIMARY KEY (job_id, scheduled_at)
);
-- For store/attempts/overflow.py (LINES, TAKE, DELETE).
CREATE INDEX overflow_lines ON overflow (queue, task_kind, target, added_at, scheduled_at);

-- Runs that have a permit of a concurrency limit.
CREATE TABLE permits (
    partition_id smallint NOT NULL,  -- the partition is that of the namespace, not of the run
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    gate text NOT NULL,  -- key of the limit, as in `gate_queue`
    granted_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    ended boolean NOT NULL DEFAULT false,  -- ended permits are kept while they count towards a rate
    rated boolean NOT NULL,  -- whether it counts towards a rate
    other_starts timestamptz[],  -- of retries and earlier permits of the run, which a rate counts too
    -- Under a rate, the starts of the first attempt and of the latest retry; `infinity` until the attempt has begun.
    -- NULL: `granted_at` counts
    started_at timestamptz,
    retried_at timestamptz,
    ticket bigint,  -- `xmin` of the row in `gate_queue` for which it was last granted
    PRIMARY KEY (partition_id, gate, job_id, scheduled_at)
);

-- What channels report, one row for each cause; see `store/notifications`.
CREATE TABLE notices (
    partition_id smallint NOT NULL,
    namespace text NOT NULL,
    channel text NOT NULL,
    cause text NOT NULL,
    key text NOT NULL,
    count bigint NOT NULL,  -- events since `opened_at`
    closing boolean NOT NULL,  -- whether a message reports the recovery
    opened boolean NOT NULL DEFAULT false,  -- whether a message was sent
    held boolean NOT NULL DEFAULT false,  -- the channel takes no messages now
    opened_at timestamptz NOT NULL,
    changed_at timestamptz NOT NULL,
    ended_at timestamptz,
    closed_at timestamptz,
    sent_at timestamptz,
    failed_at timestamptz,
    next_at timestamptz,
    run_at timestamptz,  -- scheduled time of the channel's run that delivers the message
    read_at timestamptz,  -- when that run read the state
    read_ended boolean,
    -- Whether a worker has tried to send `open`, which may have arrived although the attempt failed.
    attempted boolean NOT NULL DEFAULT false,
    deferred text[],  -- the only e-mail addresses that still lack the message; NULL: all
    PRIMARY KEY (partition_id, namespace, channel, cause)
);
-- For store/notifications/records.py (_DUE).
CREATE INDEX notices_due ON notices (next_at);

-- Jobs that a notice is about.
CREATE TABLE notice_jobs (
    partition_id smallint NOT NULL,
    namespace text NOT NULL,
    channel text NOT NULL,
    cause text NOT NULL,
    job_id uuid NOT NULL,
    name text NOT NULL,
    since timestamptz NOT NULL,
    scheduled_at timestamptz NOT NULL,
    look_at timestamptz,  -- when to look whether the job is still affected; NULL: it is not
    kind text,  -- The following are NULL in rows of older releases. The first three describe the latest event.
    error text,
    stands_for timestamptz,
    events bigint,  -- Breaches are counted apart, since one scheduled time may fail and miss both service levels.
    late_starts bigint,
    late_successes bigint,
    close_reason text,
    PRIMARY KEY (partition_id, namespace, channel, cause, job_id)
);
-- For store/notifications/records.py (_AFFECTED).
CREATE INDEX notice_jobs_due ON notice_jobs (look_at);

-- Events of jobs with notify that are not yet in a notice; written by triggers.
CREATE TABLE job_events (
    partition_id smallint NOT NULL,  -- the key of the record that has the details
    job_id uuid NOT NULL,
    scheduled_at timestamptz NOT NULL,
    source text NOT NULL,  -- `failure`, `skip`, `gap`, `pause`, or the level of a breach.
    namespace text NOT NULL,
    created_at timestamptz NOT NULL,  -- of the record
    batch timestamptz,  -- when a node began to read it; NULL: not yet
    PRIMARY KEY (partition_id, job_id, scheduled_at, source, created_at)
);
-- For store/earlier_releases.py (_DELETE_UNTIL); store/notifications/events.py (_TEAMS, _NEXT_BATCH).
CREATE INDEX job_events_team ON job_events (namespace, batch);

-- Up to which time the events of a team were read in each shard.
CREATE TABLE notice_cursors (
    partition_id smallint NOT NULL,
    namespace text NOT NULL,
    shard uuid NOT NULL,
    read_to timestamptz NOT NULL,
    -- The last batch of `job_events`. It equals `read_to`, unless a node up to 0.3.0 was the last to read events.
    batch timestamptz,
    PRIMARY KEY (partition_id, namespace, shard)
);

-- Runs that have not ended; see `store/schema/live_runs.py`.
CREATE VIEW live_runs AS
SELECT <the columns of old_live_runs> FROM runs WHERE scheduled_at >= live_horizon() AND finished_at IS NULL
UNION ALL SELECT * FROM old_live_runs WHERE scheduled_at < live_horizon();
