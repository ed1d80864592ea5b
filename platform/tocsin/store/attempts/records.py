"""Records of an attempt: its lease, its claim and its result. `leases` and `results` write them."""

from __future__ import annotations

from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from tocsin.ids import RunKey
from tocsin.model.delivery import Delivery
from tocsin.model.job import RetryPolicy
from tocsin.model.policy import read_policy
from tocsin.model.status import Reason, Suspension
from tocsin.model.template import RunValues
from tocsin.store.runs.output import Output, result_limit
from tocsin.store.workflows.workflow_tasks import WorkflowTask


class Lease(Struct, frozen=True, kw_only=True):
    """Right to execute one attempt of one run. The worker creates a new token for each message."""

    key: RunKey
    attempt: int
    token: UUID
    of: RunKey | None = None  # the workflow that started this run and gets its result
    is_workflow: bool = False
    on_request: bool = False  # a caller has started the run, and may be waiting for its end


class SentTask(Struct, frozen=True, kw_only=True):
    """Celery task that an earlier claim of the run has sent."""

    claimed_at: datetime  # of the present claim
    delivery: Delivery = Delivery()
    token: UUID | None = None  # of its expired lease
    is_running: bool = False  # according to its last report

    @property
    def silence(self) -> float:
        """Seconds since its lease has expired."""
        return (self.claimed_at - (self.delivery.silent_since or self.claimed_at)).total_seconds()

    @property
    def is_overtaken(self) -> bool:
        """Whether a later message of its queue has reached a Celery worker."""
        return self.token is not None and self.delivery.overtaken_token == self.token


class Claimed(Struct, frozen=True, kw_only=True):
    """Claimed attempt with everything needed to execute it."""

    lease: Lease
    job_name: str
    task: dict[str, Any]  # shared with other runs: never changed
    task_text: str = ""  # its JSON, as key of caches; empty for long ones
    retry_policy: dict[str, Any]  # shared as well
    timeout: float  # seconds
    blocks_others: bool  # other runs may wait for its end
    cancel_requested: bool
    lateness: float  # seconds from the scheduled time to the start of the first attempt
    start_delay: float = 0.0  # seconds since the run was first allowed to start
    owner: str = ""  # free-text contact of the job
    time_zone: str | None = None  # the schedule's
    namespace: str = "default"
    elapsed: float = 0.0  # seconds from the start of the first attempt to this claim
    past_attempts: int = 0  # attempts before the run was redriven
    deaths: int = 0  # workers lost during this workflow task
    is_poison: bool = False  # poison run: its workers have died
    passed_on_seconds: float = 0.0  # since the first worker passed this attempt on
    pool: str = "default"  # that executes the run
    release: str | None = None  # whose workers must execute this workflow or activity
    is_pinned: bool = False  # one of them has accepted the workflow
    # `schedule`, `catchUp` and `labels` of the job, for kinds with `reads_job`; shared as well.
    job: dict[str, Any] = {}
    is_scheduled: bool = False  # by its job's schedule, and not redriven
    is_step: bool = False  # a workflow has created this run
    schedule: dict[str, Any] | None = None  # the job's, if the task may use a variable of its period
    is_missed: bool = False  # its pool had no worker, and its catch-up policy skips it
    last_failure: Result | None = None  # ends the run instead of this attempt; see `exhausted`
    poll_url: str | None = None  # set when the call was made: the target reports its state at this URL
    sent_secrets: bytes | None = None  # secrets in that call; see `store/secrets/sent`
    stands_for: datetime | None = None  # scheduled time, if it is not that of the key
    upstreams: list[dict[str, str | None]] | None = None  # runs that it waited for, with their outputs
    repeats: int = 0  # how often the run was repeated although it had succeeded
    late_on_purpose: bool = False  # backfilled, delayed or paused: its lateness is not measured
    skips_overlap: bool = False  # the job's overlap policy is `skip`
    next_run_in: float = 0.0  # under that policy, seconds to the job's next scheduled run
    has_messages: bool = False  # the inbox of this workflow is not empty
    hold: str | None = (
        None  # `pause` or `cancel`: an unread request to the workflow that has created this run
    )
    is_workflow_job: bool = False  # a workflow of a declared job: neither a started one nor a child
    is_outline: bool = False  # `task` lacks its large fields; see `large_tasks`
    is_sent: bool = False  # this attempt was sent before, and its lease has expired
    sent: SentTask | None = None
    start_key: str | None = None  # see `store/workflows/starting`
    first_run_id: str | None = None  # idempotency key of a workflow's step; see `workflows/engine/identity`

    @property
    def policy(self) -> RetryPolicy:
        """Retry policy of the job or step."""
        return read_policy(self.retry_policy)

    @property
    def number(self) -> int:
        """Number of this attempt for the retry policy, which begins anew with a redrive."""
        return self.lease.attempt - self.past_attempts

    @property
    def scheduled_at(self) -> datetime:
        """Scheduled time that the target is told."""
        return self.stands_for or self.lease.key.scheduled_at

    @property
    def beat_app(self) -> str | None:
        """Celery app from whose schedule the job comes."""
        labels = self.job.get("labels") or {}
        return labels.get("app") if labels.get("source") == "beat" else None

    def template_values(self) -> RunValues:
        """Return the template variables of this attempt."""
        return RunValues(
            self.lease.key,
            attempt=self.lease.attempt,
            job_name=self.job_name,
            time_zone=self.time_zone,
            scheduled_at=self.stands_for,
            schedule=self.schedule,
        )

    @property
    def is_first(self) -> bool:
        """Return whether this claim starts the run. Each workflow task and each poll is another claim."""
        return self.elapsed == 0 and self.lease.attempt == 1

    def with_bad_task(self, error: str) -> Claimed:
        """Return the claim with a failure that ends the run without an attempt."""
        failure = Result(
            lease=self.lease,
            blocks_others=self.blocks_others,
            ending=Ending.FAILED,
            reason=Reason.BAD_TASK,
            error=error,
        )
        return replace(self, last_failure=failure)

    def output_limit(self, display_limit: int) -> int:
        """Return the bytes of output to keep: more than for display if a workflow receives them."""
        return result_limit(display_limit) if self.lease.of else display_limit


class Ending(StrEnum):
    """Type of an attempt's end. A retry of a run with a cancel request is stored as cancelled."""

    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELLED = "cancelled"
    SKIPPED = "skipped"
    RETRY = "retry"
    RESUME = "resume"  # another worker resumes the same attempt; stored reason `handed_over`
    PASS_ON = "pass_on"  # this worker lacks the attempt's code or pool and has not begun it; same reason
    POLL = "poll"  # the same attempt continues: its target is polled after the delay
    SLEEP = "step"  # end of a workflow task; the workflow continues at its next event
    KEEP = "keep"  # stores the decisions of a workflow so far; the attempt continues and keeps its lease
    CALLBACK = "callback"  # the attempt continues until its target calls back; see `callbacks`


class Result(Struct, frozen=True, kw_only=True):
    """Result of one attempt. `delay` is the time until a retry or poll."""

    lease: Lease
    blocks_others: bool
    ending: Ending
    reason: Reason | None = None
    error: str | None = None
    traceback: Any = None  # of `error`: a text, or the envelope of a codec
    http_status: int | None = None
    delay: timedelta = timedelta(0)
    has_started: bool = True  # False: the run gets no start time; see `returned_steps`
    suspension: Suspension | None = None  # for RESUME and PASS_ON
    release: str | None = None  # whose workers get the run, for PASS_ON
    poll_url: str | None = None  # URL to poll, for POLL
    sent_secrets: bytes | None = None  # secrets sent to the target, for POLL and CALLBACK
    is_tracked: bool = False  # for CALLBACK: the target is a Celery task
    output: Output | None = None
    deferred_ms: int | None = None  # since the end of the attempt, if the worker has deferred the result
    workflow_task: WorkflowTask | None = None  # decisions of a workflow task, with any ending
