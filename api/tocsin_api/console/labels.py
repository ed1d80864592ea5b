"""Display texts for statuses and reasons, and messages after changes."""

from __future__ import annotations

import re

from tocsin.model.cause import REASONS
from tocsin.model.status import RunStatus

# Causes of missed service levels that are not reasons of runs.
CAUSES: dict[str, str] = {
    "late_node": "No node fired it in time",
    "late_worker": "No worker started it in time",
    "missed": "Never got a run",
    "unknown": "Started late; the cause is not recorded",
    "running": "Was still running",
    "retrying": "Was being retried",
}

STATUSES: dict[str, str] = {
    RunStatus.SCHEDULED: "Scheduled",
    RunStatus.WAITING: "Waiting",
    RunStatus.QUEUED: "Queued",
    RunStatus.RUNNING: "Running",
    RunStatus.SUCCEEDED: "Succeeded",
    RunStatus.FAILED: "Failed",
    RunStatus.CANCELLED: "Cancelled",
    RunStatus.SKIPPED: "Skipped",
}

# Messages after a change, singular and plural. The URL contains the key and the count, such as `retried.400`.
NOTICES = {
    "retried": ("Retrying {count} run.", "Retrying {count} runs."),
    "retried-some": (
        "Retrying {count} run. Some workflows could not be continued: open them to see why.",
        "Retrying {count} runs. Some workflows could not be continued: open them to see why.",
    ),
    "handled": ("Nothing was repeated: this failure was already retried or dismissed.",) * 2,
    "unselected": ("Nothing was changed: no row was selected.",) * 2,
    "cancelled": ("Cancelling {count} run.", "Cancelling {count} runs."),
    "dismissed": ("Dismissed {count} failure.", "Dismissed {count} failures."),
    "created": ("Created {count} job.", "Created {count} jobs."),
    "deleted": ("Deleted {count} job.", "Deleted {count} jobs."),
    "deleted-with-runs": (
        "Deleted the job. This run continues.",
        "Deleted the job. {count} runs continue; this is the oldest.",
    ),
    "backfilled": ("Started a backfill of {count} run.", "Started a backfill of {count} runs."),
    "paused": ("Paused {count} job.", "Paused {count} jobs."),
    "resumed": ("Resumed {count} job.", "Resumed {count} jobs."),
    "started": ("Started {count} run.", "Started {count} runs."),
    "tasks-cancelled": ("Cancelled {count} task.", "Cancelled {count} tasks."),
    "tasks-sent": ("Sending {count} task.", "Sending {count} tasks."),
    "tasks-unchanged": (
        "{count} task was not changed: it was already sent or cancelled.",
        "{count} tasks were not changed: they were already sent or cancelled.",
    ),
    "saved": ("Saved.", "Saved."),
    "signal-received": ("The workflow has received the signal.",) * 2,
    "workflow-started": ("Started the workflow.",) * 2,
    "workflow-paused": ("Paused the workflow.",) * 2,
    "workflow-resumed": ("Resumed the workflow.",) * 2,
    "workflow-retried": ("The next attempt starts now.",) * 2,
    "workflow-cancelled": ("Asked the workflow to stop.",) * 2,
    "workflow-terminated": ("Terminated the workflow.",) * 2,
    "workflow-continued-before": ("Nothing was changed: the workflow was already continued in this run.",)
    * 2,
    "workflow-continued": ("The workflow continues in this new run.",) * 2,
    "workflows-retry-now": ("Retrying {count} workflow.", "Retrying {count} workflows."),
    "workflows-pause": ("Paused {count} workflow.", "Paused {count} workflows."),
    "workflows-resume": ("Resumed {count} workflow.", "Resumed {count} workflows."),
    "workflows-cancel": ("Asked {count} workflow to stop.", "Asked {count} workflows to stop."),
    "workflows-terminate": ("Terminated {count} workflow.", "Terminated {count} workflows."),
    "done": ("Done.", "Done."),
}


def operation(name: str) -> str:
    """Return an operation of the audit log in words: `pause job` for `pauseJob`."""
    text = re.sub("(?=[A-Z])", " ", name).lower()
    return text.replace("redrive dead runs", "retry failures").replace(
        "discard dead runs", "dismiss failures"
    )


def reason(code: str | None) -> str:
    """Return the display text of a reason."""
    return (REASONS | CAUSES).get(code or "", (code or "Unknown reason").replace("_", " ").capitalize())


def notice(text: str) -> str | None:
    """Return the message for `retried.400`, or None for anything else."""
    key, _, number = text.partition(".")
    if key not in NOTICES or not number.isdecimal() or len(number) > 9:
        return None
    count = int(number)
    return NOTICES[key][count != 1].format(count=f"{count:,}")
