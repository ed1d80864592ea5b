"""Jobs of a dev server that the modules of TOCSIN_FUNCTIONS declare.

The data directory lists the jobs that earlier starts have applied, so that no job from another source is deleted.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path

from tocsin.client.declare import functions
from tocsin_cli.client import Client, job_path
from tocsin_cli.failures import Failure
from tocsin_cli.files import findings
from tocsin_cli.files.jobfile import JobFile, load


def declared_jobs() -> list[JobFile]:
    """Return the jobs that the modules declare. Raises Failure."""
    loaded = load([], modules=_modules())
    if loaded.findings:
        raise findings.failure(loaded.findings)
    return loaded.jobs


def _modules() -> list[str]:
    return os.environ.get("TOCSIN_FUNCTIONS", "").replace(",", " ").split()


def delete_obsolete_jobs(client: Client, declared: list[JobFile], data: Path) -> list[str]:
    """Delete the applied jobs of functions that their modules no longer have; return a message for each."""
    modules = _modules()
    file = data / "declared-jobs.txt"
    if not modules:
        return []
    applied = set(file.read_text("utf-8").splitlines() if file.exists() else ())
    jobs = [job for job in client.items("/jobs", sys.maxsize, kind="function") if job["name"] in applied]
    names = {job["name"] for job in jobs} | {job.name for job in declared}
    file.write_text("".join(f"{name}\n" for name in sorted(names)), "utf-8")
    obsolete = [
        job["name"]
        for job in jobs
        if (name := job["task"]["function"]["name"]) not in functions() and name.rpartition(".")[0] in modules
    ]
    return list(_delete(client, obsolete))


def _delete(client: Client, names: list[str]) -> Iterator[str]:
    """Delete jobs, also those that run after each other, but none that a remaining job names in `after`."""
    refusals = {}
    for name in names:
        try:
            client.delete(f"{job_path(name)}?runs=cancel")
        except Failure as failure:
            if failure.code != "job_in_use":
                raise
            refusals[name] = f"kept the job {name}, whose function was removed, because {failure.message}"
        else:
            yield f"deleted the job {name}, whose function was removed"
    yield from refusals.values() if len(refusals) == len(names) else _delete(client, list(refusals))
