"""The details of a run fit a screen."""

from datetime import UTC, datetime

from tocsin_cli.views.run_details import run_details
from tocsin_cli.views.times import Clock, TimeMode


def test_large_arguments_are_shortened():
    now = datetime(2027, 3, 1, tzinfo=UTC)
    run = {"runId": "run_" + "0" * 46, "jobName": "load", "status": "running", "scheduledAt": now.isoformat()}
    job = {"task": {"workflow": {"name": "flows.load", "args": [list(range(1000))]}}}
    details = run_details(run, job, [], Clock(mode=TimeMode.UTC, now=now), "")
    *lines, hint = details.sections["Current task of the job"].splitlines()
    assert (len(lines), hint) == (40, "… `tocsin job get` shows the complete value")
