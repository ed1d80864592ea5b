"""Enumerations: states, reasons, tiers, policies. The values are those in the API and the database."""

from __future__ import annotations

from enum import StrEnum
from functools import cached_property


class RunStatus(StrEnum):
    """State of a run. `docs/internals/architecture.md` has a diagram of the transitions."""

    SCHEDULED = "scheduled"  # has a trigger: a manual run not yet fired, or a retry waiting for its backoff
    WAITING = "waiting"  # waits because of the overlap policy `queue` or a concurrency limit
    QUEUED = "queued"  # committed for execution; its message is, or will be, published
    RUNNING = "running"  # a worker holds the lease of the current attempt
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    CANCELLED = "cancelled"
    SKIPPED = "skipped"  # not executed because of the overlap policy; see `reason`


FINAL = frozenset({RunStatus.SUCCEEDED, RunStatus.FAILED, RunStatus.CANCELLED, RunStatus.SKIPPED})
STATUSES = {status.value: status for status in RunStatus}  # calling the enum takes ten times as long
LIVE = frozenset(RunStatus) - FINAL


class Duty(StrEnum):
    """State that an operator requests for a worker."""

    SERVING = "serving"
    CORDONED = "cordoned"  # accepts no new runs
    DRAINING = "draining"  # accepts no new runs, and stops when the current ones have ended


class Reason(StrEnum):
    """Machine-readable reason for the state of a run or attempt; `error` has the text."""

    HTTP_STATUS = "http_status"  # the response's status was not an expected one
    CONNECTION = "connection"  # connection refused or reset, DNS, TLS, or an incomplete response
    BAD_ANSWER = "bad_answer"  # the response was not valid HTTP
    TIMEOUT = "timeout"  # the attempt exceeded the job's timeout
    LEASE_EXPIRED = "lease_expired"  # the worker died or lost contact
    CANCELLED = "cancelled"  # cancelled on request
    OVERLAP = "overlap"  # policy `skip`: an earlier run was still in progress
    QUEUE_FULL = "queue_full"  # policy `queue`: the maximum number of runs is waiting
    REPLACED = "replaced"  # policy `cancel_running`: replaced by a newer run
    CRON_JOB = "cron_job"  # the linked CronJob of Kubernetes runs this time itself
    UPSTREAM = "upstream"  # waits for the runs of upstream jobs, or has waited too long
    LIMIT = "limit"  # waits for a permit of its concurrency key, its rate, or its team's quota
    JOB_DELETED = "job_deleted"
    JOB_PAUSED = "job_paused"  # the run had not begun when its job was paused, and waits for the resume
    EXIT_CODE = "exit_code"  # the container ended with another code than 0
    SIGNAL = "signal"  # the container's program was ended by a signal that the worker did not send
    OUT_OF_MEMORY = "out_of_memory"  # the container exceeded its memory limit
    IMAGE_MISSING = "image_missing"  # the image does not exist, or access to it is denied
    IMAGE_PULL = "image_pull"  # the image could not be pulled for a temporary reason
    ENGINE = "engine"  # the container engine failed, or lost the container
    REFUSED = "refused"  # the operator's policy does not allow the task
    POLLING = "polling"  # the target is working on it and is polled
    SLEEPING = "sleeping"  # the workflow waits for an activity, a timer or a message
    PAUSED = "paused"  # the workflow was paused and continues when it is resumed
    # No worker started the activity within the time set by its workflow.
    SCHEDULE_TO_START = "schedule_to_start"
    RAISED = "raised"  # the code of an activity or a workflow raised an exception
    PERMANENT = "permanent"  # the code raised an exception that excludes a retry
    RESUMED = "handed_over"  # another worker resumes the attempt
    REPEATED = "repeated"  # the attempt succeeded, and a backfill repeated the run
    REPORTED = "reported"  # the target reported a failure in its callback
    TARGET_REFUSED = "target_refused"  # HTTP tasks may not call this address
    SECRET = "secret"  # a secret of the task is missing, or cannot be read by this worker
    TOKEN = "token"  # the token endpoint returned no access token
    BAD_TASK = "bad_task"  # this worker cannot execute the definition
    INTERNAL = "internal"  # an internal error of tocsin


class Suspension(StrEnum):
    """Cause for which no worker executes the current attempt of a live run."""

    CALLBACK = "callback"  # the run is `running`, and its target reports the result
    PAUSE = "pause"  # a worker has returned the activity or child, because its workflow is paused
    DEPLOYMENT = "deployment"  # the worker was stopped, and another one resumes the attempt


# Cancellation, the reaper and the previous release replace the error of a run and leave its traceback.
REASONS_WITH_TRACEBACK = (Reason.RAISED, Reason.PERMANENT, Reason.RESUMED, Reason.REPORTED)


class RunOrigin(StrEnum):
    """Origin of a run."""

    SCHEDULE = "schedule"
    MANUAL = "manual"
    RERUN = "rerun"
    WORKFLOW = "workflow"  # an activity or child of a workflow
    BACKFILL = "backfill"  # a past scheduled time that a backfill runs, or repeats


class TriggerKind(StrEnum):
    """Effect of a trigger when it is due."""

    SCHEDULE = "schedule"  # creates the run of its scheduled time and advances to the next one
    RUN = "run"  # queues an existing run (manual, retry, released from waiting)


class Tier(StrEnum):
    """Priority class with separate queues."""

    CRITICAL = "critical"
    DEFAULT = "default"
    BATCH = "batch"

    @cached_property
    def rank(self) -> int:
        """Position among the tiers, from 0 for the highest."""
        return list(Tier).index(self)


class GapReason(StrEnum):
    """Reason for scheduled times without a run. Times missed in an outage have none."""

    EXCLUDED = "excluded"  # the schedule excludes them
    PAUSED = "paused"  # they passed while the job was paused
    EDITED = "edited"  # an edit replaced the schedule before they were fired
    DELETED = "deleted"  # the job was deleted before they were fired


PLANNED_GAPS = frozenset({GapReason.EXCLUDED, GapReason.PAUSED})  # do not count as missed


class Overlap(StrEnum):
    """Policy for a run that is due while `max` runs of the job are still in progress."""

    ALLOW = "allow"
    SKIP = "skip"
    QUEUE = "queue"
    QUEUE_ONE = "queue_one"  # one run may wait, further ones are skipped
    CANCEL_RUNNING = "cancel_running"  # the newest run replaces earlier ones


class CatchUp(StrEnum):
    """Policy for scheduled times missed in an outage longer than the window."""

    ALL = "all"
    LATEST = "latest"
    NONE = "none"


# Fields that the API adds to a job document; a job file must not contain them.
SERVER_FIELDS = frozenset(
    {
        "jobId",
        "version",
        "createdAt",
        "updatedAt",
        "nextRunAt",
        "pauseReason",
        "namespace",
        "lastRun",
        "warnings",
    }
)


POSTPONED = "the job was postponed"  # error of the run of a time that an edit of `at` has replaced
# End of the error of a run whose Celery task or accepted HTTP call outlives its timeout or cancellation.
REPLACED_ERROR = "replaced by a newer run of the job"
NOT_STOPPED = "the work was not stopped and may still be running"
# End of the error of a run that the circuit breaker has returned before its call.
NOT_CONNECTED = "accepts no connections"


def selection_for(action: str) -> dict[str, str]:
    """Return the parameters of GET /workflows for the workflows to which an action applies."""
    paused = {"resume": "true", "pause": "false", "retry-now": "false"}.get(action)
    return {"status": ",".join(sorted(LIVE))} | ({"paused": paused} if paused else {})
