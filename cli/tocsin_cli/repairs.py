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
        "a child or a call with one attempt stops the repair instead:"
    )
    for calls in finished:
        note(f"  {_name(calls)}")
    return confirm("Continue?", yes=yes or not interactive())


def report(client: Client, workflow: str, run: dict[str, Any], allowed: Collection[str]) -> bool:
    """Print the calls of a new run; return False if the repair has stopped or the workflow has failed again.

    Only a worker can show what the code does, so a doubtful repair is awaited for a moment. `allowed` are the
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
    if not (run["failedCalls"] or finished):
        return True
    ended = client.get(f"/workflows/{run['runId']}", waitSec=WAIT_SECONDS)
    target = run["runId"] if parse_run_id(workflow.rpartition("@")[2]) else workflow
    command = f"tocsin workflow reset {shlex.quote(target)}"
    if ended["status"] == "failed":
        _report_failure(client.get(f"/workflows/{run['runId']}/reset"), ended["error"], command)
    elif run["failedCalls"] and ended["status"] == "succeeded":
        note("the workflow has succeeded without them")
    elif run["failedCalls"]:
        note(f"if the workflow fails again, run: {command} --repeat-failed")
    elif ended["status"] != "succeeded":
        note(f"the repair is in progress; if it stops, `tocsin workflow get {shlex.quote(target)}` shows why")
    return bool(ended["status"] != "failed")


def _report_failure(plan: dict[str, Any], error: str, command: str) -> None:
    """Print why a repair has failed, and the commands that continue it. `plan` is that of the next repair."""
    withheld = {calls["name"] for calls in plan.get("withheldCalls", ())}
    note(error if withheld else f"the workflow has failed again: {error}")
    if withheld and (later := {calls["name"] for calls in plan["finishedCalls"]} - withheld):
        options = shlex.join(word for name in sorted(withheld | later) for word in ("--repeat", name))
        note(f"later calls may stop the repair too; to allow them all, run: {command} {options}")
    if plan["failedCalls"]:
        note(f"to repeat the failed calls, run: {command} --repeat-failed")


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
