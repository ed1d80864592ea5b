"""Rules for a start whose workflow ID is in use: `if_running` and `if_ended`."""

from __future__ import annotations

from tocsin.errors import ConflictError
from tocsin.model.status import FINAL, RunStatus
from tocsin.workflows.keywords import IfEnded, IfRunning

REPLACED = "another workflow was started with its ID"


def check(workflow_id: str, run_id: object, status: str, if_running: IfRunning, if_ended: IfEnded) -> None:
    """Raise ConflictError `workflow_id_taken` if the rules refuse a new run after the one with this status."""
    if status not in FINAL:
        is_refused = if_running == "fail"
        state = "is already running"
        fix = "ifRunning to use or terminate"
    else:
        is_refused = if_ended == "refuse" or (if_ended == "failed" and status == RunStatus.SUCCEEDED)
        state = "has already ended"
        fix = "ifEnded to start"
    if is_refused:
        detail = f"workflow {workflow_id} {state}: {run_id} is {status}"
        raise ConflictError(detail, code="workflow_id_taken", fix=f"choose another ID, or set {fix}")
