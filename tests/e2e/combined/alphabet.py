"""Fields of a job and writing operations of the API: what the random sequences generate, and why not the others.

A field stands for all fields below it, unless one of these has its own entry.
"""

from __future__ import annotations

from collections.abc import Iterable

from starlette.routing import compile_path

from tocsin_api.operations import OPERATIONS

GENERATED_FIELDS = """
name paused pool after.jobs after.waitSec after.when catchUp.mode catchUp.windowSec concurrency.key concurrency.max
concurrency.overlap concurrency.queueLimit notify.on notify.to retryPolicy.maxAttempts schedule.cron
schedule.except.dates schedule.except.shift schedule.jitterSec serviceLevel.startWithinSec
serviceLevel.succeedWithinSec task.http.url task.workflow.name
""".split()  # noqa: SIM905
GENERATED_OPERATIONS = """
createJob createJobs applyJobs updateJob deleteJob pauseJob resumeJob changeJobs cancelRun changeRuns startBackfill
redriveDeadRuns discardDeadRuns resetWorkflow terminateWorkflow setMaintenance startRun startRunNow
""".split()  # noqa: SIM905

WITHOUT_EFFECT = {
    "describes the job": "apiVersion kind description labels owner",
    "orders the runs that wait for a worker": "tier",
    "decides how an attempt ends, and the sequences generate each ending": (
        "timeoutSec task.celery task.command task.docker task.function task.http task.kubernetes task.notice"
        " task.workflow retryPolicy.retryOn retryPolicy.noRetryOn completeRun setSecret deleteSecret"
    ),
    "decides when a retry is due, and the sequences simulate that delay": (
        "retryPolicy.factor retryPolicy.initialSec retryPolicy.jitter retryPolicy.maxSec"
    ),
    "is another spelling of a generated field": "schedule.jitter",
    "decides whether a worker takes runs, and the sequences add and remove theirs": "setDuty",
    "writes nothing": "lookUpJobs previewRetry previewSchedule",
    "writes neither jobs nor runs of jobs": (
        "createSession deleteSession createToken revokeToken rotateSecrets reportProgress redriveDeadMessages"
        " discardDeadMessages cancelDelayedTasks sendDelayedTasks moveDelayedTasks returnDelayedTasks"
    ),
}

# These affect which runs happen, but the model has no rule for them.
TESTED_ELSEWHERE = {
    "tests/platform/schedules": (
        "schedule.anchor schedule.any schedule.at schedule.dayMatch schedule.dialect schedule.end schedule.every"
        " schedule.everySec schedule.except.holidays schedule.except.weekdays schedule.fold schedule.gap"
        " schedule.start schedule.timeZone"
    ),
    "tests/platform/store/concurrency/test_permits.py": "concurrency.perMinute",
    "tests/e2e/test_celery_leases.py": "reportTasks reportProbe",
    "tests/e2e/test_polling.py": "retryPolicy.totalSec",
    "tests/api/routes/test_runs.py": "retryRun",
    "tests/api/routes/test_backfills.py": "pauseBackfill resumeBackfill cancelBackfill",
    "tests/platform/store/group_commit/test_writes.py": "startWorkflows",
    "tests/api/routes/workflows/test_workflow_list.py": "changeWorkflows",
    "tests/platform/store/workflows/test_retries.py": "retryWorkflowActivities",
    "tests/tasks/workflows": (
        "startWorkflow signalWorkflow updateWorkflow queryWorkflow cancelWorkflow pauseWorkflow resumeWorkflow"
        " activateRelease moveWorkflows"
    ),
}


def operations_of(requests: Iterable[tuple[str, str]]) -> set[str]:
    """Return the writing operations that these methods and paths belong to."""
    patterns = [(item, compile_path(item.path)[0]) for item in OPERATIONS if item.method != "GET"]
    return {
        item.name
        for method, path in requests
        for item, pattern in patterns
        if item.method == method and pattern.match(path)
    }
