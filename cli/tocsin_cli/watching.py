"""Watching of a run or a backfill by polling the API until it has ended.

Polling continues for LOST_SECONDS if the connection is lost. State changes are reported on stderr; the finished run
is printed on stdout, and its outcome is the exit code.

Weakness: states that are shorter than the polling interval are not reported, except for failed attempts.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Any

from tocsin.clock import monotonic
from tocsin.model.status import FINAL, Reason
from tocsin_cli.client import LOST_SECONDS, Client, run_path
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, note
from tocsin_cli.terminal import Progress
from tocsin_cli.views.runs import awaits_repetition
from tocsin_cli.views.tables import clean
from tocsin_cli.views.times import span

_FIRST_WAIT = 0.1
_MAX_WAIT = 1.0
_EXPLAIN_SECONDS = 10.0  # time without a change, after which the cause is requested
_UNSERVED_SECONDS = 1.5  # in which a new run usually reaches a worker that has its code


def follow(
    client: Client, run_id: str, *, timeout: float | None, report: Callable[[dict[str, Any]], None]
) -> dict[str, Any]:
    """Wait until a run has ended, and return it. Raises Failure with exit code 8 after `timeout` seconds."""
    path = run_path(run_id)
    start = last_response = monotonic()
    reported_state: object = None
    reported_attempt = 0  # number of the last failed attempt that was reported
    reported_fixes: set[str] = set()
    passed_on_error = ""  # while workers pass the run on
    wait = _FIRST_WAIT
    explain_at = start
    unserved_check_at = start + _UNSERVED_SECONDS
    while True:
        run = _poll(client, path, lost_for=monotonic() - last_response)
        if run is not None:
            last_response = monotonic()
            state = (run["status"], run.get("attempt"), run.get("progress"), run.get("progressNote"))
            if error := _passed_on_error(run):
                if error != passed_on_error:
                    note(clean(f"waiting for another worker: {error}"))
                passed_on_error = error
                reported_state = None
            elif state != reported_state and not (passed_on_error and _is_on_its_way(run)):
                passed_on_error = ""
                reported_state = state
                wait = _FIRST_WAIT
                explain_at = last_response + _EXPLAIN_SECONDS
                for failed_attempt in _unreported_failures(run, reported_attempt):
                    report(failed_attempt)
                report(run)
                reported_attempt = (run.get("attempt") or 0) - (run["status"] != "scheduled")
            if run["status"] in FINAL:
                return run
            if last_response >= unserved_check_at and run["status"] == "queued":
                unserved_check_at = inf
                _explain(client, path, reported_fixes, code="no_worker")
            if last_response >= explain_at and not passed_on_error:
                explain_at = last_response + _EXPLAIN_SECONDS
                _explain(client, path, reported_fixes)
        if timeout is not None and monotonic() - start + wait > timeout:
            raise _still_running(run_id, run, timeout)
        time.sleep(wait)
        wait = min(wait * 1.5, _MAX_WAIT)


def warn_if_unserved(client: Client, run: dict[str, Any]) -> None:
    """Watch a new run until a worker executes it, and warn if no worker seems to have its code."""
    path = run_path(run["runId"])
    deadline = monotonic() + _UNSERVED_SECONDS
    passed_on_error = ""
    wait = _FIRST_WAIT / 4
    with suppress(Failure):  # the run has been started, whatever happens here
        while monotonic() < deadline:
            time.sleep(wait)
            wait = min(wait * 2, _FIRST_WAIT * 2)
            previous, run = run, client.get(path)
            passed_on_error = _passed_on_error(run) or passed_on_error
            is_executed = run["status"] == previous["status"] == "running" and not passed_on_error
            if is_executed or not (_is_on_its_way(run) or _passed_on_error(run)):
                return
        if passed_on_error:
            note(clean(f"warning: no worker has taken the workflow yet: {passed_on_error}"))
        elif run["status"] == "queued":
            _explain(client, path, set(), code="no_worker")


def _passed_on_error(run: dict[str, Any]) -> str:
    """Return why a worker has left the run to another one, if that is its state."""
    is_passed_on = run["status"] == "scheduled" and run.get("reason") == Reason.RESUMED
    return (run.get("error") or "") if is_passed_on else ""


def _is_on_its_way(run: dict[str, Any]) -> bool:
    """Return whether the run is due and shows no sign of its code yet."""
    if run["status"] == "scheduled":
        return not run.get("attempt") and not run.get("reason")
    return (
        run["status"] in ("queued", "running") and run.get("progress") is None and not run.get("progressNote")
    )


def _explain(client: Client, path: str, reported_fixes: set[str], code: str | None = None) -> None:
    """Report each cause of the run's wait that the user can remove, once; with `code`, only that cause."""
    with suppress(Failure):
        for cause in client.get(f"{path}/why")["causes"]:
            if cause["fix"] and cause["fix"] not in reported_fixes and code in (None, cause["code"]):
                reported_fixes.add(cause["fix"])
                note(clean(f"{cause['detail']} {cause['fix']}"))


def follow_backfills(
    client: Client, backfills: list[dict[str, Any]], *, timeout: float | None
) -> list[dict[str, Any]]:
    """Show progress until the backfills have ended, and return them. Raises Failure (8) after `timeout` seconds."""
    start = last_response = monotonic()
    progress = Progress(sum(backfill["total"] for backfill in backfills), "runs ended", min_logged=1)
    ended = []
    wait = _FIRST_WAIT
    for started in backfills:
        backfill = started
        backfill_id = started["backfillId"]
        while True:
            if latest := _poll(client, f"/backfills/{backfill_id}", lost_for=monotonic() - last_response):
                if latest["state"] == "paused" != backfill["state"]:
                    note(f"the backfill is paused; continue it with `tocsin backfill resume {backfill_id}`")
                progress.add(_ended_runs(latest) - _ended_runs(backfill))
                backfill = latest
                last_response = monotonic()
            if backfill["state"] not in ("running", "paused"):
                break
            if timeout is not None and monotonic() - start + wait > timeout:
                raise Failure(
                    f"the backfill has not ended within {span(timeout)}; it is {backfill['state']}",
                    exit_code=ExitCode.TIMEOUT,
                    code="still_running",
                    fix=f"see its progress with `tocsin backfill get {backfill_id}`, or use a longer --timeout",
                )
            time.sleep(wait)
            wait = min(wait * 1.5, _MAX_WAIT)
        ended.append(backfill)
    progress.close()
    return ended


def _ended_runs(backfill: dict[str, Any]) -> int:
    return sum(backfill.get(outcome, 0) for outcome in ("succeeded", "failed", "cancelled"))


def _unreported_failures(run: dict[str, Any], reported_attempt: int) -> list[dict[str, Any]]:
    """Return the state of the run after each failed attempt between the last report and the current attempt."""
    return [
        {
            **run,
            "status": "scheduled",
            "attempt": attempt["attempt"],
            "attempts": [attempt],
            "nextAttemptAt": None,
        }
        for attempt in run.get("attempts") or ()
        if reported_attempt < attempt["attempt"] < (run.get("attempt") or 0)
        and not _is_before_repetition(attempt, run)
    ]


def _is_before_repetition(attempt: dict[str, Any], run: dict[str, Any]) -> bool:
    """Return whether an attempt ended before its run was started again. Times of the API sort as texts."""
    return awaits_repetition(run) or bool(
        run.get("redriven") and (attempt["finishedAt"] or "") < run["startedAt"]
    )


def _poll(client: Client, path: str, *, lost_for: float) -> dict[str, Any] | None:
    try:
        run: dict[str, Any] = client.get(path)
        return run
    except Failure as failure:
        if failure.exit_code is not ExitCode.UNREACHABLE or lost_for > LOST_SECONDS:
            raise
        return None


def _still_running(run_id: str, run: dict[str, Any] | None, timeout: float) -> Failure:
    status = run["status"] if run else "unknown, because the server does not respond"
    return Failure(
        f"the run has not ended within {span(timeout)}; its status is {status}",
        exit_code=ExitCode.TIMEOUT,
        code="still_running",
        where=run_id,
        fix=f"continue with `tocsin run watch {run_id}`, or use a longer --timeout",
    )
