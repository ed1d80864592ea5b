"""Causes of failures, such as `http_status api.example.com 503`: reason, target and detail. Pure.

`store/runs/causes.py` computes them, and `store/workflows/waits.py` those of stuck workflows.
"""

from __future__ import annotations

from tocsin.model.status import Reason

# Title of each reason that has a detail, and the word before its target.
_DETAILED: dict[str, tuple[str, str]] = {
    Reason.HTTP_STATUS: ("HTTP {}", "from"),
    Reason.EXIT_CODE: ("Exit code {}", "of"),
    Reason.RAISED: ("{}", "in"),
    Reason.PERMANENT: ("{}", "in"),
}
NO_DETAIL = "-"
# The exception that an activity or a child has raised, if a workflow has only passed it on.
EXCEPTION_CLASS = r"^(?:ActivityError: \S+ failed: )*([A-Za-z_][\w.]{0,79})(?::|$)"

REASONS: dict[str, str] = {
    Reason.HTTP_STATUS: "Target responded with an error",
    Reason.CONNECTION: "No connection to the target",
    Reason.BAD_ANSWER: "Response was not valid HTTP",
    Reason.TIMEOUT: "Timed out",
    Reason.LEASE_EXPIRED: "Worker was lost",
    Reason.CANCELLED: "Cancelled on request",
    Reason.OVERLAP: "Skipped: an earlier run was still running",
    Reason.QUEUE_FULL: "Skipped: too many runs were waiting",
    Reason.REPLACED: "Replaced by a newer run",
    Reason.CRON_JOB: "Skipped: the CronJob runs this time itself",
    Reason.UPSTREAM: "Blocked by another job",
    Reason.LIMIT: "Waiting for a concurrency limit",
    Reason.JOB_DELETED: "Job was deleted",
    Reason.EXIT_CODE: "Program ended with an error",
    Reason.SIGNAL: "Program was killed by a signal",
    Reason.OUT_OF_MEMORY: "Container ran out of memory",
    Reason.IMAGE_MISSING: "Container image not found",
    Reason.IMAGE_PULL: "Container image could not be pulled",
    Reason.ENGINE: "Container engine failed",
    Reason.REFUSED: "Not allowed by the operator's policy",
    Reason.POLLING: "Target is still working on it",
    Reason.SLEEPING: "Workflow is waiting",
    Reason.PAUSED: "Workflow is paused",
    Reason.JOB_PAUSED: "Job is paused",
    Reason.SCHEDULE_TO_START: "No worker took the activity in time",
    Reason.RAISED: "Code raised an exception",
    Reason.PERMANENT: "Code raised a permanent error",
    Reason.RESUMED: "Waiting for another worker",
    Reason.REPEATED: "Succeeded, and was repeated",
    Reason.REPORTED: "Target reported a failure",
    Reason.TARGET_REFUSED: "Target address is not allowed",
    Reason.SECRET: "Secret is missing or unreadable",
    Reason.TOKEN: "No access token for the target",
    Reason.BAD_TASK: "Worker cannot execute this task",
    Reason.INTERNAL: "Internal error of tocsin",
}


def cause_title(cause: str) -> str:
    """Return a cause in words: `HTTP 503 from api.example.com`, `Timed out: shop.report`."""
    reason, _, target = cause.partition(" ")
    if reason in _DETAILED:
        target, _, detail = target.rpartition(" ")
        if detail not in (NO_DETAIL, ""):
            title, preposition = _DETAILED[reason]
            return title.format(detail) + (f" {preposition} {target}" if target else "")
    title = REASONS.get(reason) or reason.replace("_", " ").capitalize()
    return f"{title}: {target}" if target else title
