"""Tables of one shard. Every key begins with `partition_id`; no hot statement crosses partitions.

`runs`, `attempts`, `run_outputs`, `run_logs` and `workflow_events` are range-partitioned by day on the scheduled
time, so that retention drops whole partitions (`days.py`). There is no DEFAULT partition, because it would prevent
detaching others concurrently.

Weakness: a run's status is part of the predicates of partial indexes, so the updates of claim and finish are not HOT;
the fillfactor and the day partitions keep the dead rows local and short-lived.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy import (
    JSON,
    BigInteger,
    Boolean,
    CheckConstraint,
    Column,
    Date,
    DateTime,
    Index,
    Integer,
    LargeBinary,
    MetaData,
    PrimaryKeyConstraint,
    SmallInteger,
    Table,
    Text,
    column,
    table,
    text,
)
from sqlalchemy.dialects.postgresql import ARRAY, JSONB, UUID

from tocsin.store.schema.kept_runs import LATE_SQL
from tocsin.store.schema.live_runs import COLUMNS as LIVE_COLUMNS
from tocsin.store.schema.live_runs import WORKFLOW_STATE_SQL
from tocsin.store.schema.old_rows import ONE_OFF_SQL

metadata = MetaData()
Instant = DateTime(timezone=True)
NOW = text("clock_timestamp()")
LIVE_SQL = "status IN ('scheduled', 'waiting', 'queued', 'running')"
UNUSUAL_SQL = "status IN ('failed', 'cancelled', 'skipped')"
# `lower` hides an index from statements that test the status itself: those of nodes must find runs by their keys.
PENDING_SQL = "lower(status) IN ('scheduled', 'waiting')"
SUCCEEDED_SQL = "lower(status) = 'succeeded'"


def _key() -> tuple[Column[Any], Column[Any]]:
    return Column("partition_id", SmallInteger, nullable=False), Column(
        "job_id", UUID(as_uuid=True), nullable=False
    )


def _texts(*names: str) -> list[Column[Any]]:
    return [Column(name, Text, nullable=False) for name in names]


specs = Table(
    "specs",
    metadata,
    # A hash of the text, so that a spec has the same number in every shard.
    Column("spec_id", BigInteger, primary_key=True, autoincrement=False),
    Column("spec", JSONB, nullable=False),
    comment="The few distinct (schedule, catch-up policy) pairs that jobs share",
)

jobs = Table(
    "jobs",
    metadata,
    *_key(),
    *_texts("namespace", "name", "owner"),
    Column("labels", JSONB, nullable=False, server_default=text("'{}'")),
    Column("definition", JSONB, nullable=False),  # the canonical document
    Column("version", Integer, nullable=False, server_default=text("1")),  # rises with every edit
    # Body or arguments of the task if jsonb would change them. Valid only for the version `json_version`, because
    # an older release that edits the job leaves both columns unchanged.
    Column("json_body", JSON(none_as_null=True)),
    Column("json_version", Integer),
    # Fields that the previous release does not know (`EXTRAS` in `model/job.py`), in a column that its edits leave
    # unchanged. NULL: none.
    Column("extras", JSONB(none_as_null=True)),
    Column("early_times", ARRAY(Instant)),  # coming times for which a run was requested
    Column("spec_id", BigInteger),  # NULL: manual runs only
    Column("jitter_us", BigInteger, nullable=False, server_default=text("0")),
    *_texts("task_kind", "tier"),
    Column("pool", Text, nullable=False, server_default=text("'default'")),
    Column("timeout_us", BigInteger, nullable=False),
    Column("overlap", Text, nullable=False),  # the overlap policy; `allow` for a job with a concurrency key
    Column("max_running", Integer, nullable=False),  # of the overlap policy or the concurrency limit
    Column("queue_limit", Integer, nullable=False),  # most runs that may wait
    Column("gate", Text),  # the concurrency key; NULL: no limit shared with other jobs
    Column("paused", Boolean, nullable=False, server_default=text("false")),
    Column("pause_reason", Text),
    Column("created_at", Instant, nullable=False, server_default=NOW),
    Column("updated_at", Instant, nullable=False, server_default=NOW),
    Column("deleted_at", Instant),  # deleted jobs keep their row for the history and late runs
    PrimaryKeyConstraint("partition_id", "job_id"),
    Index("jobs_name", "partition_id", "namespace", "name", unique=True, postgresql_where=text("deleted_at IS NULL")),
    Index("jobs_deleted_name", "partition_id", "namespace", "name", postgresql_where=text("deleted_at IS NOT NULL")),
    Index("jobs_deleted", "deleted_at", postgresql_where=text("deleted_at IS NOT NULL")),
    Index("jobs_once", "updated_at", postgresql_where=text(ONE_OFF_SQL)),
    Index("jobs_spec", "spec_id", postgresql_where=text("spec_id IS NOT NULL")),
    Index("jobs_newest", "job_id", postgresql_where=text("deleted_at IS NULL")),
    Index("jobs_team", "namespace", "job_id", postgresql_where=text("deleted_at IS NULL")),
    Index("jobs_filters", "namespace", "paused", "task_kind", "owner", postgresql_where=text("deleted_at IS NULL")),
    # Only on servers that have the extension pg_trgm.
    Index(
        "jobs_search", "name", postgresql_using="gin", postgresql_ops={"name": "gin_trgm_ops"},
        postgresql_where=text("deleted_at IS NULL"),
    ),
    Index(
        "jobs_notify", "namespace", "updated_at", postgresql_where=text("extras ? 'notify' AND deleted_at IS NULL")
    ),
    comment="Definitions of jobs, with copies of the fields that statements filter by or copy to runs",
)  # fmt: skip

triggers = Table(
    "triggers",
    metadata,
    Column("partition_id", SmallInteger, nullable=False),
    Column(
        "fire_at", Instant, nullable=False
    ),  # when a node acts; later than `scheduled_at` by jitter or backoff
    Column("job_id", UUID(as_uuid=True), nullable=False),
    Column("scheduled_at", Instant, nullable=False),
    Column("kind", Text, nullable=False),  # `schedule` creates a run, `run` queues one that exists
    Column("job_version", Integer, nullable=False),  # a `schedule` trigger of another version is not fired
    Column("attempt", Integer, nullable=False, server_default=text("1")),  # that the run is queued for
    Column("spec_id", BigInteger),
    # The job's longest jitter, or a former one if the time was due when an edit shortened it.
    Column("jitter_us", BigInteger, nullable=False, server_default=text("0")),
    # Whether it needs admission: an overlap policy or upstream jobs may hold the run back.
    Column("limited", Boolean, nullable=False, server_default=text("false")),
    # The scheduled time is in the key because two retries of one job may be due at the same time.
    PrimaryKeyConstraint("partition_id", "fire_at", "job_id", "scheduled_at"),
    Index("triggers_job", "partition_id", "job_id"),
    comment="What is due next: the next time of each schedule, and each run that waits to be queued",
)


def run_key() -> tuple[Column[Any], ...]:  # the columns that name a run
    return (*_key(), Column("scheduled_at", Instant, nullable=False))


_BY_DAY = "RANGE (scheduled_at)"

runs = Table(
    "runs",
    metadata,
    *run_key(),
    *_texts("status"),  # a RunStatus
    *_texts("origin"),  # a RunOrigin
    Column("attempt", Integer, nullable=False, server_default=text("0")),  # the current or last attempt
    Column("job_version", Integer, nullable=False),
    *_texts("tier", "task_kind"),
    # Whether the run counts for an overlap policy of its job. Only such runs lock the job when they end.
    Column("limited", Boolean, nullable=False, server_default=text("false")),
    Column("cancel_requested", Boolean, nullable=False, server_default=text("false")),
    Column("created_at", Instant, nullable=False, server_default=NOW),
    Column("fired_at", Instant),  # when it last became queued
    Column("republished_at", Instant),  # when a node last sent its message again
    Column("started_at", Instant),  # start of the first attempt
    Column("attempt_started_at", Instant),
    Column("deadline_at", Instant),  # end of the attempt's timeout
    Column("finished_at", Instant),
    # Worker of the attempt. A callback adds a prefix; see `store/earlier_releases.py`.
    Column("lease_owner", Text),
    Column("lease_token", UUID(as_uuid=True)),  # new for each claim; a result must match it
    Column("lease_expires_at", Instant),
    Column("http_status", SmallInteger),
    Column("reason", Text),  # a Reason: why it has failed, waits or was skipped
    Column("error", Text),
    Column("past_attempts", Integer),  # attempts before the run was redriven; NULL when it was not
    Column("poll_url", Text),  # URL at which the attempt's target is polled, until `poll_until`
    Column("poll_until", Instant),
    Column("sent_secrets", LargeBinary),  # encrypted; see `store/secrets/sent`
    Column("progress", SmallInteger),  # percent, as reported by the target
    Column("progress_note", Text),
    Column("rerun_of", Instant),  # scheduled time of the run that this one repeats
    # Output of the last attempt when it is short and complete; otherwise it is in `run_outputs`.
    Column("output_type", Text),
    Column("output", LargeBinary),
    # Task of an activity or child workflow; NULL: the run executes its job's task.
    Column("own", JSONB),
    Column("has_own", Boolean),  # whether this workflow has started such runs; NULL: not yet
    Column("deaths", SmallInteger),  # workers lost since the workflow's last completed task
    Column("labels", JSONB(none_as_null=True)),  # set by the workflow's code; its job has further ones
    # Scheduled time of a repair, or of a requested run if the time is older than the history.
    Column("stands_for", Instant),
    Column("repeats", SmallInteger),  # how often the run was repeated although it had succeeded
    Column("upstreams", JSONB),  # runs that it waited for, with their outputs; see `store/dependencies`
    # Task of the last attempt of a run with changes; NULL: the task of its job. JSON keeps the order of keys.
    # With `own`: the whole task, if it is large (`store/attempts/large_tasks.py`).
    Column("changed_task", JSON(none_as_null=True)),
    Column("task_patches", JSON(none_as_null=True)),  # which each attempt applies to the task of the job
    Column("deferred_ms", SmallInteger),  # from the end of the call to `finished_at`, if the worker was busy
    # Of a Celery task that the run waits for; see `attempts/task_reports.py`.
    Column("begun_attempt", Integer),  # attempt that a Celery worker is executing
    Column("sent_attempt", Integer),  # attempt that was sent, and whose lease has expired
    Column("sent_token", UUID(as_uuid=True)),  # token of that lease, valid until a later copy begins
    Column("delivery", JSONB),  # last reported state; see `model/delivery.py`
    Column("begun_task", JSON),  # `task` of the job before an edit, and the `attempt` that continues with it
    Column("traceback", JSON),  # of `error`: a text, or the envelope of a codec
    Column("account", JSONB),  # waits and earlier executions, only appended to; see `model/account.py`
    Column("is_notification", Boolean),  # a node has started this run of a channel for a notice; NULL: no
    Column("wait_state", JSON),  # of a workflow after its last task; see `Execution.wait_state`
    # Scheduled time that the task gets from the repeated run or its workflow. The run does not count for that time.
    Column("kept_time", Instant),
    Column("release", Text),  # whose workers get this workflow or activity; NULL: any worker of its pool
    Column("is_pinned", Boolean),  # a worker of that release has accepted the workflow; NULL: no
    Column(
        "start_key", Text
    ),  # hash of the request that has started this workflow; see `workflows/engine/identity`
    Column(
        "suspension", Text
    ),  # a Suspension: why no worker executes the current attempt; NULL once it has ended
    PrimaryKeyConstraint("partition_id", "job_id", "scheduled_at"),
    CheckConstraint(
        f"CASE WHEN finished_at IS NULL THEN {LIVE_SQL}"
        " ELSE status IN ('succeeded', 'failed', 'cancelled', 'skipped') END",
        name="runs_status",
    ),
    CheckConstraint("(lease_token IS NOT NULL) = (status = 'running')", name="runs_lease"),
    CheckConstraint("suspension IN ('callback', 'pause', 'deployment')", name="runs_suspension"),
    Index("runs_queued", "partition_id", "fired_at", postgresql_where=text("status = 'queued'")),
    Index("runs_leased", "partition_id", "lease_expires_at", postgresql_where=text("status = 'running'")),
    Index("runs_limited", "partition_id", "job_id", postgresql_where=text(f"limited AND {LIVE_SQL}")),
    # For counts by time. A BRIN index costs an insert next to nothing.
    Index(
        "runs_recent",
        "scheduled_at",
        postgresql_using="brin",
        postgresql_with={"pages_per_range": 32, "autosummarize": True},
    ),
    Index("runs_unusual", "scheduled_at", "job_id", postgresql_where=text(UNUSUAL_SQL)),
    Index("runs_pending", "scheduled_at", postgresql_where=text(PENDING_SQL)),
    Index("runs_succeeded", "scheduled_at", "job_id", postgresql_where=text(SUCCEEDED_SQL)),
    Index(
        "runs_workflows",
        text(WORKFLOW_STATE_SQL),
        "created_at",
        "job_id",
        "scheduled_at",
        postgresql_where=text(f"{WORKFLOW_STATE_SQL} IS NOT NULL"),
    ),
    Index("runs_late", "finished_at", postgresql_where=text(LATE_SQL)),
    comment="One row for each scheduled time, manual start, workflow and activity, with its current attempt",
    postgresql_partition_by=_BY_DAY,
)

old_live_runs = Table(
    "old_live_runs",
    metadata,
    *(Column(name, runs.c[name].type) for name in LIVE_COLUMNS),
    PrimaryKeyConstraint("partition_id", "job_id", "scheduled_at"),
    # These serve the statements that read the view `live_runs`, like the indexes of `runs` with the same suffixes.
    Index("old_live_runs_queued", "partition_id", "fired_at", postgresql_where=text("status = 'queued'")),
    Index("old_live_runs_leased", "partition_id", "lease_expires_at", postgresql_where=text("status = 'running'")),
    Index("old_live_runs_limited", "partition_id", "job_id", postgresql_where=text("limited")),
    Index("old_live_runs_times", "scheduled_at", "job_id"),
    Index(
        "old_live_runs_workflows", text(WORKFLOW_STATE_SQL), "created_at", "job_id", "scheduled_at",
        postgresql_where=text(f"{WORKFLOW_STATE_SQL} IS NOT NULL"),
    ),
    comment="Copies of the live runs of old days, which triggers write; see `store/schema/live_runs.py`",
)  # fmt: skip
live_runs = table("live_runs", *(column(name, runs.c[name].type) for name in LIVE_COLUMNS))  # a view

attempts = Table(
    "attempts",
    metadata,
    *run_key(),
    Column("attempt", Integer, nullable=False),
    Column("started_at", Instant),
    Column("finished_at", Instant, nullable=False, server_default=NOW),
    Column("lease_owner", Text),
    Column("http_status", SmallInteger),
    Column("reason", Text, nullable=False),
    Column("error", Text),
    Column("traceback", JSON),
    PrimaryKeyConstraint("partition_id", "job_id", "scheduled_at", "attempt"),
    comment="Attempts before the last one, which is in the row of the run",
    postgresql_partition_by=_BY_DAY,
)

run_outputs = Table(
    "run_outputs",
    metadata,
    *run_key(),
    Column("attempt", Integer, nullable=False),
    Column("content_type", Text),
    Column("size", BigInteger, nullable=False),  # bytes received; more than stored when `truncated`
    Column("truncated", Boolean, nullable=False),
    Column("content", LargeBinary, nullable=False),
    PrimaryKeyConstraint("partition_id", "job_id", "scheduled_at", "attempt"),
    comment="Outputs of attempts that are too long for the row of the run",
    postgresql_partition_by=_BY_DAY,
)

run_logs = Table(
    "run_logs",
    metadata,
    *run_key(),
    Column("attempt", Integer, nullable=False),  # attempt that started the container
    Column("first_line", Integer, nullable=False),
    Column("last_line", Integer, nullable=False),
    Column("lines", Text, nullable=False),  # JSON: number, time, stream and text of each line
    PrimaryKeyConstraint("partition_id", "job_id", "scheduled_at", "attempt", "first_line"),
    comment="Lines that programs print, in chunks; attempt -1 is the stream of a workflow",
    postgresql_partition_by=_BY_DAY,
)

workflow_events = Table(
    "workflow_events",
    metadata,
    *run_key(),
    Column("number", Integer, nullable=False),
    Column("kind", Text, nullable=False),
    Column("at", Instant, nullable=False),
    Column("data", JSONB, nullable=False),
    PrimaryKeyConstraint("partition_id", "job_id", "scheduled_at", "number"),
    Index(
        "workflow_events_updates",
        "partition_id",
        "job_id",
        "scheduled_at",
        text("(data ->> 'id')"),
        postgresql_where=text("kind IN ('update', 'updated')"),
    ),
    comment="Histories of workflows: inputs and decisions, numbered without gaps",
    postgresql_partition_by=_BY_DAY,
)

workflow_inbox = Table(
    "workflow_inbox",
    metadata,
    *run_key(),
    *_texts("kind"),
    *_texts("item"),  # ID of the message, or the number of the activity; a repetition has the same
    Column("at", Instant, nullable=False, server_default=NOW),
    Column("data", JSONB),
    Column("answer", JSONB),  # answer to a query, until the client has read it
    PrimaryKeyConstraint("partition_id", "job_id", "scheduled_at", "kind", "item"),
    comment="Messages and results that are not in the history of their workflow yet",
)

workflow_jobs = Table(
    "workflow_jobs",
    metadata,
    *_key(),
    # `job`: its task is a workflow. `started`: created for a workflow that was started without a job. `hidden`:
    # created for the activities and children of a workflow. The last two are deleted with their last run.
    Column("sort", Text, nullable=False),
    Column("created_at", Instant, nullable=False, server_default=NOW),
    PrimaryKeyConstraint("partition_id", "job_id"),
    Index("workflow_jobs_age", "created_at", postgresql_where=text("sort <> 'job'")),
    Index("workflow_jobs_declared", "job_id", postgresql_where=text("sort = 'job'")),
    comment="Which jobs are workflows",
)

workflows = Table(
    "workflows",
    metadata,
    *_key(),
    Column("scheduled_at", Instant, nullable=False),
    Column("namespace", Text, nullable=False),
    Column("name", Text, nullable=False),  # of the job of its root
    Column("path", Text, nullable=False),  # IDs below the root, such as `/ship/3`; empty for the root itself
    Column("function", Text, nullable=False),
    Column("started_at", Instant, nullable=False),  # creation of the run
    # The run at the top of its parents; itself without a parent.
    Column("root_job", UUID(as_uuid=True), nullable=False),
    Column("root_at", Instant, nullable=False),
    # The run whose reset repairs this one: the nearest one that no parent awaits.
    Column("repair_job", UUID(as_uuid=True), nullable=False),
    Column("repair_at", Instant, nullable=False),
    Column("lineage", UUID(as_uuid=True), nullable=False),  # the same for a run and all its resets
    Column("parent_lineage", UUID(as_uuid=True)),
    # Whether the name of its job selects this run; true for children. Concurrent starts of a declared job may leave
    # two such runs until its next one, because a start never waits for a lock here.
    Column("is_current", Boolean, nullable=False),
    # The newest run that continues or repeats this one.
    Column("replaced_by_job", UUID(as_uuid=True)),
    Column("replaced_by_at", Instant),
    # Of a link: the workflow that it stands for; see `store/workflows/links.py`.
    Column("linked_job", UUID(as_uuid=True)),
    Column("linked_at", Instant),
    Column("is_stuck_notified", Boolean),  # it or a child was stuck, and its job has `notify`; NULL: no
    PrimaryKeyConstraint("partition_id", "job_id", "scheduled_at"),
    Index("workflows_team", "namespace", "is_current", "started_at", "job_id", "scheduled_at"),
    Index("workflows_current", "job_id", postgresql_where=text("is_current AND path = ''")),
    Index(
        "workflows_children",
        "parent_lineage",
        text('"right"(path, 200)'),
        postgresql_where=text("parent_lineage IS NOT NULL"),
    ),
    Index("workflows_age", "started_at"),
    comment="Identity of each run of a workflow, however it was started; written by triggers",
)

workflow_links = Table(
    "workflow_links",
    metadata,
    Column("partition_id", SmallInteger, nullable=False),
    Column("lineage", UUID(as_uuid=True), nullable=False),  # of the link
    Column("job_id", UUID(as_uuid=True), nullable=False),
    Column("scheduled_at", Instant, nullable=False),
    # The newest run of the link, in the partition of the parent.
    Column("link_job", UUID(as_uuid=True), nullable=False),
    Column("link_at", Instant, nullable=False),
    Column("parent_run", Text),  # NULL: the parent has not started the workflow, and only waits for it
    Column("parent_id", Text),
    # The workflow has ended, and no node has woken the link yet.
    Column("is_due", Boolean, nullable=False, server_default=text("false")),
    PrimaryKeyConstraint("partition_id", "lineage"),
    Index("workflow_links_run", "job_id", "scheduled_at"),
    Index("workflow_links_due", "partition_id", postgresql_where=text("is_due")),
    comment="Parents of workflows that have an ID of their own, in the partition of that ID",
)

gaps = Table(
    "gaps",
    metadata,
    *_key(),
    Column("first_at", Instant, nullable=False),
    Column("last_at", Instant, nullable=False),
    Column("count", BigInteger, nullable=False),
    Column("at_least", Boolean, nullable=False),  # whether counting has stopped at `count`
    Column("job_version", Integer, nullable=False),
    Column("created_at", Instant, nullable=False, server_default=NOW),
    Column("reason", Text),  # a GapReason; NULL: missed in an outage
    Column("spec_id", BigInteger),  # the schedule that named these times; NULL in gaps of older releases
    PrimaryKeyConstraint("partition_id", "job_id", "first_at"),
    Index("gaps_last", "last_at"),
    Index("gaps_spec", "spec_id", postgresql_where=text("spec_id IS NOT NULL")),
    comment="Ranges of scheduled times that have no run",
)

checks = Table(
    "checks",
    metadata,
    *_key(),
    *_texts("level"),  # `start` or `succeed`
    Column("within_us", BigInteger, nullable=False),
    Column("checked_to", Instant, nullable=False),  # the last scheduled time that was judged
    Column("check_at", Instant, nullable=False),
    Column("searched_to", Instant),  # no run up to this time is left to judge; NULL: `checked_to`
    PrimaryKeyConstraint("partition_id", "job_id", "level"),
    Index("checks_due", "check_at"),
    comment="Service levels of jobs, and when to check them next; see `store/service_levels`",
)

breaches = Table(
    "breaches",
    metadata,
    *run_key(),
    *_texts("level"),
    Column(
        "last_at", Instant, nullable=False
    ),  # the last of `count` scheduled times that were missed together
    Column("count", BigInteger, nullable=False),
    Column("deadline_at", Instant, nullable=False),
    Column("created_at", Instant, nullable=False),
    *_texts("cause"),
    Column("recovered_at", Instant),  # when the run started or succeeded after all
    Column("look_at", Instant),  # when to look for that again; NULL: no more
    PrimaryKeyConstraint("partition_id", "job_id", "scheduled_at", "level"),
    Index("breaches_newest", "created_at", "job_id", "scheduled_at", "level"),
    Index("breaches_open", "look_at", postgresql_where=text("look_at IS NOT NULL")),
    comment="Scheduled times that missed a service level",
)

level_days = Table(
    "level_days",
    metadata,
    *_key(),
    Column("day", Date, nullable=False),  # of the scheduled time, in UTC
    *_texts("level"),
    *(Column(name, BigInteger, nullable=False) for name in ("checked", "breached", "excused")),
    PrimaryKeyConstraint("partition_id", "job_id", "day", "level"),
    Index("level_days_day", "day"),
    comment="Daily counts of scheduled times by the verdict on their service level",
)

upstream_uses = Table(
    "upstream_uses",
    metadata,
    *_key(),
    *_texts("namespace", "name"),
    PrimaryKeyConstraint("partition_id", "job_id", "name"),
    Index("upstream_uses_name", "namespace", "name"),
    comment="Which jobs a job runs after; most jobs have no row",
)

upstream_waits = Table(
    "upstream_waits",
    metadata,
    *run_key(),
    Column("namespace", Text, nullable=False),
    Column("since", Instant, nullable=False),  # previous scheduled time: the period begins after it
    Column("names", ARRAY(Text), nullable=False),
    Column("any_outcome", Boolean, nullable=False),
    Column("give_up_at", Instant, nullable=False),
    Column("look_at", Instant),  # when to read the upstream jobs again; NULL: now
    PrimaryKeyConstraint("partition_id", "job_id", "scheduled_at"),
    comment="Runs that wait for the runs of other jobs",
)

old_failures = Table(
    "old_failures",
    metadata,
    *run_key(),
    Column("run_at", Instant, nullable=False),  # as in `last_outcomes`
    *_texts("status"),
    PrimaryKeyConstraint("partition_id", "job_id", "scheduled_at"),
    comment="Times of upstream jobs that failed or were cancelled and have no repair; they outlive the history",
)

last_outcomes = Table(
    "last_outcomes",
    metadata,
    *run_key(),
    Column("run_at", Instant, nullable=False),  # time in the run's key; differs if the run has `stands_for`
    *_texts("status", "origin"),
    Column("output", LargeBinary),
    Column("output_size", BigInteger),
    PrimaryKeyConstraint("partition_id", "job_id"),
    comment="Copy of an old run of each upstream job, which outlives the history",
)

backfills = Table(
    "backfills",
    metadata,
    Column("partition_id", SmallInteger, nullable=False),
    *(Column(name, UUID(as_uuid=True), nullable=False) for name in ("backfill_id", "job_id")),
    Column(
        "spec_id", BigInteger, nullable=False
    ),  # the schedule at the start: later edits do not change the times
    *_texts("namespace", "job_name", "state"),
    *_texts("again"),  # which existing runs are repeated: `none`, `failed` or `all`
    Column("reason", Text),  # of a pause or cancellation
    *(Column(name, Instant, nullable=False) for name in ("from_at", "to_at")),
    Column("cursor", Instant, nullable=False),  # the last scheduled time that was examined
    Column("most", Integer, nullable=False),  # concurrent runs; 0: the row only locates a manual stand-in
    Column("total", Integer, nullable=False),
    *(
        Column(name, Integer, nullable=False, server_default=text("0"))
        for name in ("succeeded", "failed", "failures_in_row")
    ),
    Column(
        "live", ARRAY(Instant), nullable=False, server_default=text("'{}'")
    ),  # keys of its unfinished runs
    Column("created_at", Instant, nullable=False, server_default=NOW),
    Column("ended_at", Instant),
    Column("cancelled", Integer, nullable=False, server_default=text("0")),
    PrimaryKeyConstraint("partition_id", "backfill_id"),
    Index("backfills_open", "partition_id", "backfill_id", postgresql_where=text("ended_at IS NULL")),
    Index("backfills_team", "namespace", "backfill_id"),
    comment="Past ranges of scheduled times that run again",
)

partitions = Table(
    "partitions",
    metadata,
    Column("partition_id", SmallInteger, primary_key=True, autoincrement=False),
    Column("epoch", BigInteger, nullable=False, server_default=text("0")),  # the owner must know it to write
    Column("owner", Text),
    # Every run that became queued up to this instant has been confirmed by the broker.
    Column("watermark", Instant, nullable=False, server_default=text("'-infinity'")),
    Column("taken_at", Instant),
    Column("owner_report", JSONB),  # the owner's version and features; see `store/cluster/features.py`
    comment="Owner of each partition in this shard",
)

takeovers = Table(
    "takeovers",
    metadata,
    Column("partition_id", SmallInteger, nullable=False),
    Column("taken_at", Instant, nullable=False),
    *_texts("node_id"),
    PrimaryKeyConstraint("partition_id", "taken_at"),
    comment="Which node acquired a partition, and when",
)

nodes = Table(
    "nodes",
    metadata,
    Column("node_id", Text, primary_key=True),
    Column("zone", Text, nullable=False, server_default=text("''")),
    Column("expires_at", Instant, nullable=False),
    Column("started_at", Instant, nullable=False, server_default=NOW),
    comment="Members of the Postgres coordinator (first shard only)",
)

claims = Table(
    "partition_claims",
    metadata,
    Column("partition_id", SmallInteger, primary_key=True, autoincrement=False),
    Column("node_id", Text, nullable=False),
    comment="Assignment of partitions by the Postgres coordinator (first shard only)",
)

workers = Table(
    "workers",
    metadata,
    Column("worker_id", Text, primary_key=True),
    Column("tiers", ARRAY(Text), nullable=False),
    Column("slots", Integer, nullable=False),
    Column("running", Integer, nullable=False, server_default=text("0")),
    Column("started_at", Instant, nullable=False, server_default=NOW),
    Column("expires_at", Instant, nullable=False),
    Column("hosts_down", ARRAY(Text), nullable=False, server_default=text("'{}'")),
    Column(
        "duty", Text, nullable=False, server_default=text("'serving'")
    ),  # state that an operator requested
    Column("queues", ARRAY(Text)),  # queues that it consumes; NULL for older workers
    Column("version", Text),  # of tocsin; NULL: older
    Column("release", Text),  # of its workflows
    Column("features", ARRAY(Text)),  # that it can execute; NULL: older. See `store/cluster/features.py`
    Column("teams", ARRAY(Text)),  # that it serves; see `model/served_teams.py`
    Column("slot_holders", JSONB),  # targets with the most slots; see `store/cluster/workers.py`
    comment="Workers that were seen lately (first shard only)",
)

celery_apps = Table(
    "celery_apps",
    metadata,
    Column("namespace", Text, primary_key=True),
    Column("app", Text, primary_key=True),
    Column("pool", Text, primary_key=True),
    Column("tasks", ARRAY(Text), nullable=False),
    Column("seen_at", Instant, nullable=False),
    Column("teams", ARRAY(Text)),  # of the process that has registered it last
    Column("broker", Text),
    Column("destinations", ARRAY(Text)),  # its queues, exchanges and routing keys
    comment="Celery apps that workers and beats have (first shard only)",
)

releases = Table(
    "releases",
    metadata,
    Column("name", Text, primary_key=True),
    Column("pools", ARRAY(Text), nullable=False),
    Column("functions", ARRAY(Text), nullable=False),  # of its workflows
    Column("sources", ARRAY(Text), nullable=False),  # see `workflows/team_code/sources`
    Column("created_at", Instant, nullable=False, server_default=NOW),
    Column("activated_at", Instant),  # when it was last made current
    Column("seen_at", Instant, nullable=False, server_default=NOW),
    Column("teams", ARRAY(Text)),  # of the worker that has registered it last
    Column("parameters", JSONB),  # by function; see `model/parameters.py`
    Column("activities", ARRAY(Text), nullable=False, server_default="{}"),
    comment="Releases of workflow code that workers have registered (first shard only)",
)

celery_beats = Table(
    "celery_beats",
    metadata,
    Column("beat_id", UUID, primary_key=True),
    Column("namespace", Text, nullable=False),
    Column("app", Text, nullable=False),
    Column("started_at", Instant, nullable=False),
    Column("expires_at", Instant, nullable=False),
    Column(
        "written", JSONB, nullable=False
    ),  # rows of django-celery-beat by name; true: this beat has created it
    Column("broker", Text),  # hash of the address of the app's broker
    comment="Beats that have written the schedule of an app (first shard only)",
)

idempotency_keys = Table(
    "idempotency_keys",
    metadata,
    Column("partition_id", SmallInteger, nullable=False),
    Column("key", Text, nullable=False),
    Column("fingerprint", LargeBinary, nullable=False),  # hash of the request's body
    Column("status", SmallInteger, nullable=False),
    Column("headers", JSONB, nullable=False),
    Column("body", LargeBinary, nullable=False),
    Column("created_at", Instant, nullable=False, server_default=NOW),
    PrimaryKeyConstraint("partition_id", "key"),
    Index("idempotency_keys_age", "created_at"),
    comment="Responses to requests with an Idempotency-Key, which a repeated request receives again",
)

dead_runs = Table(
    "dead_runs",
    metadata,
    *run_key(),
    Column("failed_at", Instant, nullable=False),
    PrimaryKeyConstraint("partition_id", "job_id", "scheduled_at"),
    Index("dead_runs_newest", "failed_at"),
    comment="Failed runs that were neither retried nor dismissed",
)

dead_messages = Table(
    "dead_messages",
    metadata,
    Column("message_id", UUID(as_uuid=True), primary_key=True),
    Column("received_at", Instant, nullable=False, server_default=NOW),
    *_texts("queue", "reason"),
    Column("properties", JSONB, nullable=False),  # content type and encoding, headers
    Column("body", LargeBinary, nullable=False),  # only the beginning when `size` is greater
    Column("size", BigInteger, nullable=False),
    comment="Messages that no worker could read (first shard only)",
)

delayed_tasks = Table(
    "delayed_tasks",
    metadata,
    Column("partition_id", SmallInteger, nullable=False),  # of the task ID
    *_texts("task_id"),
    Column("sequence", BigInteger, nullable=False),  # random, from the hook: a retry has the same task ID
    *_texts("namespace", "task", "queue", "status", "args", "kwargs"),
    Column("retries", Integer, nullable=False),
    Column("stamps", JSONB),  # list of `name=value`
    Column("due_at", Instant, nullable=False),
    Column("received_at", Instant, nullable=False, server_default=NOW),
    Column("expires_at", Instant),
    Column(
        "release_at", Instant
    ),  # when to publish, or the end of the claim; NULL: nothing is left to publish
    Column("ended_at", Instant),
    Column("error", Text),
    Column("message", LargeBinary),  # envelope and body as they were parked; NULL after they were sent
    Column("control_exchange", Text),  # of the app
    Column("sent_at", Instant),  # by the caller's clock
    PrimaryKeyConstraint("partition_id", "task_id", "sequence"),
    Index("delayed_tasks_release", "release_at", postgresql_where=text("release_at IS NOT NULL")),
    Index("delayed_tasks_due", "namespace", "status", "due_at", "sequence"),
    Index("delayed_tasks_name", "namespace", "status", "task", "due_at", "sequence", "partition_id"),
    Index(
        "delayed_tasks_stamps", "stamps", postgresql_using="gin", postgresql_where=text("stamps IS NOT NULL")
    ),
    Index("delayed_tasks_ended", "ended_at", postgresql_where=text("ended_at IS NOT NULL")),
    comment="Celery tasks with eta or countdown, one row for each wait",
)

delayed_revocations = Table(
    "delayed_revocations",
    metadata,
    Column("partition_id", SmallInteger, nullable=False),
    *_texts("task_id"),
    Column("revoked_at", Instant, nullable=False),
    Column("scopes", ARRAY(Text)),  # teams and apps whose tasks it reaches; NULL: all
    PrimaryKeyConstraint("partition_id", "task_id"),
    comment="Revoked task IDs, for tasks that arrive after their revocation",
)

delayed_stamp_revocations = Table(
    "delayed_stamp_revocations",
    metadata,
    *_texts("stamp"),  # each shard has all of them
    Column("scopes", ARRAY(Text), nullable=False),
    Column("sent_before", Instant, nullable=False),  # by the caller's clock
    Column("revoked_at", Instant, nullable=False),
    PrimaryKeyConstraint("stamp", "scopes"),
    comment="Revoked stamps, for tasks that arrive after their revocation",
)

secrets = Table(
    "secrets",
    metadata,
    Column("partition_id", SmallInteger, nullable=False),  # of the name, like that of a job
    *_texts("namespace", "name"),
    Column("version", Integer, nullable=False),
    Column("key_id", Text, nullable=False),  # operator key that encrypts the data key
    Column("wrapped_key", LargeBinary, nullable=False),
    Column("content", LargeBinary, nullable=False),  # encrypted
    Column("created_at", Instant, nullable=False, server_default=NOW),
    Column("updated_at", Instant, nullable=False, server_default=NOW),
    PrimaryKeyConstraint("partition_id", "namespace", "name"),
    comment="Secrets of teams, each encrypted with a data key of its own",
)

secret_uses = Table(
    "secret_uses",
    metadata,
    *_key(),
    *_texts("namespace", "name"),
    PrimaryKeyConstraint("partition_id", "job_id", "name"),
    Index("secret_uses_name", "namespace", "name"),
    comment="Which secrets a job refers to; most jobs have no row",
)

tokens = Table(
    "tokens",
    metadata,
    Column("token_id", Text, primary_key=True),
    *_texts("namespace", "name", "role", "created_by"),
    Column("hash", LargeBinary, nullable=False),
    Column("created_at", Instant, nullable=False),
    *(Column(name, Instant) for name in ("expires_at", "last_used_at", "revoked_at")),
    # Whether a token of the operators' team may read other teams; NULL: it may, and is from before 0.3.0.
    Column("all_teams", Boolean),
    comment="Tokens of the API (first shard only)",
)

audit_events = Table(
    "audit_events",
    metadata,
    Column("partition_id", SmallInteger, nullable=False),
    Column("event_id", UUID(as_uuid=True), nullable=False),  # begins with the time
    Column("at", Instant, nullable=False),
    *_texts("namespace", "actor", "operation", "target", "request_id"),
    Column("reason", Text),
    Column("change", JSONB),
    PrimaryKeyConstraint("partition_id", "event_id"),
    Index("audit_events_newest", "namespace", "event_id"),
    Index("audit_events_target", "namespace", text("left(target, 200)"), "event_id"),
    Index("audit_events_age", "at"),
    comment="Audit log of changes through the API",
)

# Partitions that move between shards; see `store/moves`.
shard_identity = Table(
    "shard_identity",
    metadata,
    Column("identity", UUID(as_uuid=True), primary_key=True, server_default=text("gen_random_uuid()")),
    Column("halted_at", Instant),  # start of the maintenance; NULL: schedules are fired
    Column("halt_reason", Text),
    *(Column(name, Instant) for name in ("last_halted_at", "resumed_at")),  # the maintenance before
    Column("first_shard", UUID(as_uuid=True)),  # NULL in the first shard; see `store/shards/first_shard.py`
    comment="One row: the identity of this database under any address, and its maintenance mode",
)

maintenance_windows = Table(
    "maintenance_windows",
    metadata,
    Column("began_at", Instant, primary_key=True),
    Column("ended_at", Instant, nullable=False),
    Column("reason", Text),
    comment="Past times in which this shard fired nothing",
)

shard_moves = Table(
    "shard_moves",
    metadata,
    Column("partition_id", SmallInteger, primary_key=True, autoincrement=False),
    # Rises with each move of the partition, across all databases. 0: the settings determine its location.
    Column("generation", BigInteger, nullable=False, server_default=text("0")),
    Column("moved_to", UUID(as_uuid=True)),  # NULL: the partition is in this database
    Column("leaving_to", UUID(as_uuid=True)),  # target of the move in progress
    Column("mover", UUID(as_uuid=True)),  # the process that has its lease
    Column("lease_until", Instant),  # writes are refused until then
    comment="Where the partitions are that were moved, or are being moved",
)


gate_queue = Table(
    "gate_queue",
    metadata,
    *run_key(),
    Column("gate", Text, nullable=False),  # key of the limit: `team/concurrency key`, or `team/` for a quota
    Column("requested_at", Instant),  # gives the place in the queue; NULL: the scheduled time
    Column("due_at", Instant),  # start of the wait; NULL: the scheduled time
    # Rank of the run's tier, from 0 for `critical`; -1 for a run that has begun; 3 more without a worker.
    Column("rank", SmallInteger),
    PrimaryKeyConstraint("partition_id", "job_id", "scheduled_at"),
    Index(
        "gate_queue_order",
        "gate",
        "rank",
        text("coalesce(requested_at, scheduled_at)"),
        "scheduled_at",
        "job_id",
    ),
    # For nodes of 0.6.0.
    Index(
        "gate_queue_requested", "gate", text("coalesce(requested_at, scheduled_at)"), "scheduled_at", "job_id"
    ),
    comment="Runs that wait for a permit of a concurrency limit",
)

overflow = Table(
    "overflow",
    metadata,
    # Without a partition: like a message of the broker, a row stays where it is when its run moves.
    Column("job_id", UUID(as_uuid=True), nullable=False),
    Column("scheduled_at", Instant, nullable=False),
    Column("attempt", Integer, nullable=False),
    Column("queue", Text, nullable=False),  # of the broker
    Column("task_kind", Text, nullable=False),
    Column("target", Text, nullable=False),  # that the run waits for; empty: it waits for any slot
    Column("hint", Text),  # target that the message has named
    Column("added_at", Instant, nullable=False),
    Column("taken_until", Instant),  # a worker is about to claim the run
    PrimaryKeyConstraint("job_id", "scheduled_at"),
    Index("overflow_lines", "queue", "task_kind", "target", "added_at", "scheduled_at"),
    comment="Messages of queued runs that no broker carries, or that a worker could not admit",
)

permits = Table(
    "permits",
    metadata,
    *run_key(),  # the partition is that of the namespace, not of the run
    Column("gate", Text, nullable=False),  # key of the limit, as in `gate_queue`
    Column("granted_at", Instant, nullable=False, server_default=NOW),
    Column(
        "ended", Boolean, nullable=False, server_default=text("false")
    ),  # ended permits are kept while they count towards a rate
    Column("rated", Boolean, nullable=False),  # whether it counts towards a rate
    Column(
        "other_starts", ARRAY(Instant)
    ),  # of retries and earlier permits of the run, which a rate counts too
    # Under a rate, the starts of the first attempt and of the latest retry; `infinity` until the attempt has begun.
    Column("started_at", Instant),  # NULL: `granted_at` counts
    Column("retried_at", Instant),
    Column("ticket", BigInteger),  # `xmin` of the row in `gate_queue` for which it was last granted
    PrimaryKeyConstraint("partition_id", "gate", "job_id", "scheduled_at"),
    comment="Runs that have a permit of a concurrency limit",
)


def _notice_key() -> list[Column[Any]]:  # the partition is that of the namespace
    return [Column("partition_id", SmallInteger, nullable=False), *_texts("namespace", "channel", "cause")]


notices = Table(
    "notices",
    metadata,
    *_notice_key(),
    *_texts("key"),
    Column("count", BigInteger, nullable=False),  # events since `opened_at`
    Column("closing", Boolean, nullable=False),  # whether a message reports the recovery
    Column("opened", Boolean, nullable=False, server_default=text("false")),  # whether a message was sent
    Column(
        "held", Boolean, nullable=False, server_default=text("false")
    ),  # the channel takes no messages now
    *(Column(name, Instant, nullable=False) for name in ("opened_at", "changed_at")),
    *(Column(name, Instant) for name in ("ended_at", "closed_at", "sent_at", "failed_at", "next_at")),
    Column("run_at", Instant),  # scheduled time of the channel's run that delivers the message
    Column("read_at", Instant),  # when that run read the state
    Column("read_ended", Boolean),
    # Whether a worker has tried to send `open`, which may have arrived although the attempt failed.
    Column("attempted", Boolean, nullable=False, server_default=text("false")),
    Column("deferred", ARRAY(Text)),  # the only e-mail addresses that still lack the message; NULL: all
    PrimaryKeyConstraint("partition_id", "namespace", "channel", "cause"),
    Index("notices_due", "next_at"),
    comment="What channels report, one row for each cause; see `store/notifications`",
)

notice_jobs = Table(
    "notice_jobs",
    metadata,
    *_notice_key(),
    Column("job_id", UUID(as_uuid=True), nullable=False),
    *_texts("name"),
    *(Column(name, Instant, nullable=False) for name in ("since", "scheduled_at")),
    Column("look_at", Instant),  # when to look whether the job is still affected; NULL: it is not
    # The following are NULL in rows of older releases. The first three describe the latest event.
    *(Column(name, Text) for name in ("kind", "error")),
    Column("stands_for", Instant),
    # Breaches are counted apart, since one scheduled time may fail and miss both service levels.
    *(Column(name, BigInteger) for name in ("events", "late_starts", "late_successes")),
    Column("close_reason", Text),
    PrimaryKeyConstraint("partition_id", "namespace", "channel", "cause", "job_id"),
    Index("notice_jobs_due", "look_at"),
    comment="Jobs that a notice is about",
)

job_events = Table(
    "job_events",
    metadata,
    *run_key(),  # the key of the record that has the details
    # `failure`, `skip`, `gap`, `pause`, or the level of a breach.
    *_texts("source", "namespace"),
    Column("created_at", Instant, nullable=False),  # of the record
    Column("batch", Instant),  # when a node began to read it; NULL: not yet
    PrimaryKeyConstraint("partition_id", "job_id", "scheduled_at", "source", "created_at"),
    Index("job_events_team", "namespace", "batch"),
    comment="Events of jobs with notify that are not yet in a notice; written by triggers",
)

notice_cursors = Table(
    "notice_cursors",
    metadata,
    Column("partition_id", SmallInteger, nullable=False),
    *_texts("namespace"),
    Column("shard", UUID(as_uuid=True), nullable=False),
    Column("read_to", Instant, nullable=False),
    # The last batch of `job_events`. It equals `read_to`, unless a node up to 0.3.0 was the last to read events.
    Column("batch", Instant),
    PrimaryKeyConstraint("partition_id", "namespace", "shard"),
    comment="Up to which time the events of a team were read in each shard",
)
