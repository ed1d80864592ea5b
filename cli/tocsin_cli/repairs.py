"""Report of the calls that the repair of a workflow repeats."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any

from tocsin.ids import parse_run_id
from tocsin_cli.client import Client
from tocsin_cli.failures import Failure, note
from tocsin_cli.terminal import confirm, interactive

WAIT_SECONDS = 10  # for a repair that may stop, or fail again immediately
SHORT_WAIT_SECONDS = 2  # for any other repair
_STOPPED = "the repair stopped"
MAX_PREVIEWS = 10  # of workflows that are repaired together


def confirm_failed_calls(client: Client, path: str, *, yes: bool) -> bool:
    """Print the finished calls that `--repeat-failed` may execute again; in a terminal, ask for confirmation."""
    finished = []
    with suppress(Failure):  # the reset reports a refusal, and a server of 0.6.0 has no such preview
        finished = client.get(path, repeatFailed=True)["finishedCalls"]
    if not finished:
        return True
    note(
        "these finished calls run again if their arguments change; "
        "the repair stops instead at a child, a call with one attempt, "
        "or a call after a reading of the time or of random numbers:"
    )
    for calls in finished:
        note(f"  {_name(calls)}")
    return confirm("Continue?", yes=yes or not interactive())


def report(client: Client, workflow: str, run: dict[str, Any], allowed: Collection[str]) -> bool:
    """Print the calls of a new run; return False if the repair has stopped or the workflow has failed again.

    Only a worker can show what the code does, so the repair is awaited for a moment. `allowed` are the
    functions of `--repeat`.
    """
    for calls in run["repeatedCalls"]:
        note(f"repeats {_name(calls)}")
    finished = run.get("finishedCalls", ())
    for calls in finished:
        if calls["name"] in allowed:
            note(f"repeats {_name(calls)} if the arguments have changed")
    if not (run["repeatedCalls"] or allowed):
        note("repeats no call" + (", although these calls have failed:" if run["failedCalls"] else ""))
    _list_failed(run["failedCalls"])
    seconds = WAIT_SECONDS if run["failedCalls"] or finished else SHORT_WAIT_SECONDS
    state = client.get(f"/workflows/{run['runId']}", waitSec=seconds)
    target = shlex.quote(run["runId"] if parse_run_id(workflow.rpartition("@")[2]) else workflow)
    command = f"tocsin workflow reset {target}"
    error = state["error"] or ""
    if state["status"] == "failed" or error.startswith(_STOPPED):
        note(error if error.startswith(_STOPPED) else f"the workflow has failed again: {error}")
        _advise(client, f"/workflows/{run['runId']}/reset", command)
        return False
    if state["status"] == "succeeded":
        if run["failedCalls"]:
            note("the workflow has succeeded without them")
    elif error:
        note(f"the repair waits: {error}")
    elif run["failedCalls"]:
        note(f"if the workflow fails again, run: {command} --repeat-failed")
    elif finished:
        note(f"the repair is in progress; if it stops, `tocsin workflow get {target}` shows why")
    return True


def _advise(client: Client, path: str, command: str) -> None:
    """Print the commands that continue a repair which has failed, beyond the one in its error."""
    plan = client.get(path)
    withheld = {calls["name"] for calls in plan.get("withheldCalls", ())}
    functions = withheld and withheld | {calls["name"] for calls in plan["finishedCalls"]}
    command += "".join(f" --repeat {shlex.quote(name)}" for name in sorted(functions))
    if functions != withheld:
        note(f"later calls may stop the repair too; to allow them all, run: {command}")
    has_kept_failures = bool(plan["failedCalls"])
    with suppress(Failure):  # a server of 0.6.0 has no such preview
        has_kept_failures = _count(client.get(path, repeatFailed=True)) > _count(plan)
    if has_kept_failures:
        note(f"to repeat all failed calls, run: {command} --repeat-failed")


def _count(plan: dict[str, Any]) -> int:
    return sum(calls["count"] for calls in plan["repeatedCalls"])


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
