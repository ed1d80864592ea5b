"""Sample jobs of a dev server from `examples/`, and the canary job that tests the execution of runs.

The canary is a temporary job without a schedule that is started once manually. The banner is printed only after its
success, so a ready dev server has executed a complete run.
"""

from __future__ import annotations

import os
from typing import Any

from tocsin_cli.applying import apply_changes, plan
from tocsin_cli.client import Client, job_path
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure
from tocsin_cli.files.jobfile import JobFile, load
from tocsin_cli.packaged import packaged

CANARY = "tocsin-dev-canary"


def sample_workflows(samples: list[str]) -> dict[str, str]:
    """Return the settings that add modules of `examples/` to the worker's own workflows."""
    modules = [os.environ.get("TOCSIN_WORKFLOWS", ""), *samples]
    return {"TOCSIN_WORKFLOWS": ",".join(filter(None, modules)), "path": str(packaged("examples"))}


def apply_samples(client: Client, target: str) -> tuple[str, ...]:
    """Create or update the sample jobs and return their names. Paused jobs stay paused."""
    files = sorted(map(str, packaged("examples").rglob("*.tocsin.yaml")))
    loaded = load(files, {**os.environ, "TOCSIN_DEV_TARGET": target})
    assert not loaded.findings, [str(item) for item in loaded.findings]
    apply_jobs(client, loaded.jobs)
    return tuple(job.name for job in loaded.jobs)


def apply_jobs(client: Client, jobs: list[JobFile]) -> None:
    """Create or update jobs. Raises Failure for the first that is refused."""
    if failures := apply_changes(client, plan(client, jobs))[1]:
        raise failures[0]


def start_canary(client: Client, target: str) -> dict[str, Any]:
    """Create the canary job, start it and return the run."""
    document = {
        "name": CANARY,
        "owner": "tocsin",
        "description": "Temporary job of `tocsin dev` that tests the execution of runs.",
        "task": {"http": {"url": f"{target}/canary"}},
        "timeout": "5s",
        "retryPolicy": {"maxAttempts": 3, "initial": "1s"},
        "tier": "critical",
    }
    try:
        client.post("/jobs", document)
    except Failure as failure:
        if failure.exit_code is not ExitCode.CONFLICT:
            raise
        # Left over from a dev server on the same data that was killed before it deleted its canary.
        client.patch(job_path(CANARY), {"task": document["task"]})
    run: dict[str, Any] = client.post(f"{job_path(CANARY)}/runs", {})
    return run


def remove_canary(client: Client) -> None:
    """Delete the canary job."""
    client.delete(job_path(CANARY))
