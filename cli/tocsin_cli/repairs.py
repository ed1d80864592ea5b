"""Report of the calls that the repair of a workflow repeats."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from tocsin.ids import parse_run_id
from tocsin_cli.client import Client
from tocsin_cli.failures import Failure, note

WAIT_SECONDS = 10  # for a repair that may fail again immediately
MAX_PREVIEWS = 10  # of workflows that are repaired together


def report(client: Client, workflow: str, run: dict[str, Any]) -> bool:
    """Print the calls of a new run; return False if it has repeated nothing and has failed again.

    Only a worker can show whether the workflow's own code was fixed, so a doubtful repair is awaited for a moment.
    """
    for calls in run["repeatedCalls"]:
        note(f"repeats {_name(calls)}")
    if not run["repeatedCalls"]:
        note("repeats no call" + (", although these calls have failed:" if run["failedCalls"] else ""))
    if not run["failedCalls"]:
        return True
    _list_failed(run["failedCalls"])
    ended = client.get(f"/workflows/{run['runId']}", waitSec=WAIT_SECONDS)
    target = run["runId"] if parse_run_id(workflow.rpartition("@")[2]) else workflow
    command = f"tocsin workflow reset {shlex.quote(target)} --repeat-failed"
    if ended["status"] == "failed":
        note(f"the workflow has failed again: {ended['error']}")
        note(f"to repeat the failed calls, run: {command}")
    elif ended["status"] == "succeeded":
        note("the workflow has succeeded without them")
    else:
        note(f"if the workflow fails again, run: {command}")
    return bool(ended["status"] != "failed")


def warn_of_kept_failures(client: Client, run_ids: Sequence[str]) -> None:
    """Warn if the repair of one of the first workflows would repeat no call although calls have failed."""
    for run_id in run_ids[:MAX_PREVIEWS]:
        with suppress(Failure):  # of a workflow that the repair itself will refuse
            if failed_calls := client.get(f"/workflows/{run_id}/reset")["failedCalls"]:
                note(f"warning: the repair of {run_id} repeats no call, although these calls have failed:")
                _list_failed(failed_calls)
                note(
                    "to repeat such calls, run for each workflow: tocsin workflow reset WORKFLOW --repeat-failed"
                )
                return


def _list_failed(failed_calls: Sequence[dict[str, Any]]) -> None:
    for calls in failed_calls:
        note(f"  {_name(calls)}: {calls['error']}")


def _name(calls: dict[str, Any]) -> str:
    children = "".join(f" in child {name}" for name in reversed(calls["children"]))
    return f"{calls['name']}{children}" + (f" ({calls['count']:,} calls)" if calls["count"] > 1 else "")
