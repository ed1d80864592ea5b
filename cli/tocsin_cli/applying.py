"""Planning and applying of job files; shared by `apply`, `diff` and the sample jobs of `tocsin dev`.

Changes are sent to POST /jobs/apply, which writes all or none in each database. Every change includes the ID and the
version that the plan is based on, so a job that has changed in the meantime is rejected (exit code 5).

A set (`tocsin apply --set billing`) consists of the jobs with its name in the label SET. A job of the set without a
file is deleted; other jobs never are.

The label APPLIED of a job in a set holds a hash of its applied definition. If the hash no longer matches, the job has
been changed on the server, which the plan reports as drift.

The server validates every change in a dry run before the first one is written.

Weakness: more changes than one request can hold are written in several. If one of these fails after a successful dry
run, for example because the server stops, others are already written. Applying again completes the rest.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import Any

from tocsin.model.job import JobDocument
from tocsin_cli.client import Client, job_path
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, usage
from tocsin_cli.files.jobfile import JobFile
from tocsin_cli.files.plan import Action, Step, plan_step
from tocsin_cli.terminal import Progress, warn_about_runs
from tocsin_cli.views.counts import counted
from tocsin_cli.views.jobs import document_of

MAX_UNBATCHED_JOBS = 20  # jobs that are read one by one
MAX_DELETIONS = 20  # jobs that may be deleted without --max-delete; for large sets a fifth of the set
BATCH_SIZE = 1000  # jobs per request
MAX_BYTES = 2**20  # of a request: the default of TOCSIN_BODY_LIMIT
CONCURRENCY = 2  # requests: one uses the server while the other waits for the database
SET = "tocsin.set"
APPLIED = "tocsin.applied"


def plan(
    client: Client, jobs: Sequence[JobFile], loaded: Mapping[str, dict[str, Any]] | None = None
) -> list[Step]:
    """Return the steps in the order of the files. `loaded` has jobs that were already read, by name."""
    if len(jobs) <= MAX_UNBATCHED_JOBS and not loaded:
        return [_step(job, _existing(client, job.name), client.now) for job in jobs]
    existing = dict(loaded or {})
    existing |= look_up(client, [job.name for job in jobs if job.name not in existing])
    return [_step(job, existing.get(job.name), client.now) for job in jobs]


def look_up(client: Client, names: Sequence[str]) -> dict[str, dict[str, Any]]:
    """Return the existing jobs with these names."""
    batches = (names[start : start + BATCH_SIZE] for start in range(0, len(names), BATCH_SIZE))
    pages = (client.post("/jobs/lookup", {"names": batch}) for batch in batches)
    return {job["name"]: job for page in pages for job in page["items"]}


def _step(entry: JobFile, existing: dict[str, Any] | None, now: datetime) -> Step:
    """Return the step for one job. Without --set, a job stays in its current set."""
    entry = entry.replacing(existing)
    labels = (existing or {}).get("labels") or {}
    current_set = labels.get(SET)
    applied = labels.get(APPLIED)
    if SET not in entry.job.labels:
        if not current_set:
            return plan_step(entry, existing, now)
        entry = _with_labels(entry, {SET: current_set})
    if existing is not None:
        step = plan_step(_with_labels(entry, {APPLIED: applied} if applied else {}), existing, now)
        if step.action is Action.UNCHANGED:
            return step
    step = plan_step(_with_labels(entry, {APPLIED: _hash(entry.job)}), existing, now)
    return replace(
        step,
        differences=tuple(item for item in step.differences if item.field != f"labels.{APPLIED}"),
        drifted=bool(existing and applied) and applied != _hash_of_existing(existing or {}),
        taken_from=current_set if current_set != entry.job.labels[SET] else None,
    )


def _hash(job: JobDocument) -> str:
    """Return the hash for the label APPLIED, which covers the whole definition except `paused`."""
    definition = job.model_dump(mode="json", exclude_defaults=True, exclude={"paused"})
    definition["labels"] = {key: value for key, value in job.labels.items() if key not in (SET, APPLIED)}
    return hashlib.blake2b(json.dumps(definition, sort_keys=True).encode(), digest_size=6).hexdigest()


def _hash_of_existing(existing: Mapping[str, Any]) -> str | None:
    """Return the hash of a job on the server; None if a newer server has fields unknown to this version."""
    try:
        return _hash(JobDocument.model_validate(document_of(existing)))
    except ValueError:
        return None


def _with_labels(entry: JobFile, labels: dict[str, str]) -> JobFile:
    return replace(entry, job=entry.job.model_copy(update={"labels": {**entry.job.labels, **labels}}))


def add_to_set(jobs: Sequence[JobFile], name: str) -> list[JobFile]:
    """Return the jobs as members of a set."""
    return [_with_labels(entry, {SET: name}) for entry in jobs]


def members_of(client: Client, name: str) -> dict[str, dict[str, Any]]:
    """Return the jobs of a set by name."""
    return {item["name"]: item for item in client.items("/jobs", 10_000_000, label=f"{SET}={name}")}


def deletions(
    members: Mapping[str, dict[str, Any]], jobs: Sequence[JobFile], name: str, max_deletions: int | None
) -> list[Step]:
    """Return deletions for the jobs of a set that have no file. Raises Failure (2) if there are unusually many."""
    names = {job.name for job in jobs}
    removed = [member for member in members if member not in names]
    limit = max(MAX_DELETIONS, len(members) // 5) if max_deletions is None else max_deletions
    if len(removed) > limit:
        raise usage(
            f"{len(removed)} of the {counted(len(members), 'job')} in the set {name} "
            f"{'has' if len(removed) == 1 else 'have'} no file and would be deleted",
            f"pass all files of the set, or add --max-delete {len(removed)} to delete these jobs",
        )
    return [Step(name=member, action=Action.DELETE, job_id=members[member]["jobId"]) for member in removed]


def check_other_sets(steps: Sequence[Step], name: str) -> None:
    """Raise Failure (5) for jobs of another set, since both sets would overwrite and finally delete the job."""
    if foreign := [step for step in steps if step.taken_from]:
        more = f" and {len(foreign) - 1} more" if len(foreign) > 1 else ""
        raise Failure(
            f"{foreign[0].name}{more} belong{'' if more else 's'} to the set {foreign[0].taken_from}",
            exit_code=ExitCode.CONFLICT,
            code="other_set",
            fix=f"remove them from these files, or add --take-over to move them to the set {name}",
        )


def _existing(client: Client, name: str) -> dict[str, Any] | None:
    try:
        job: dict[str, Any] = client.get(job_path(name))
        return job
    except Failure as failure:
        if failure.exit_code is ExitCode.NOT_FOUND:
            return None
        raise


def apply_changes(
    client: Client, steps: Sequence[Step], *, dry_run: bool = False
) -> tuple[int, list[Failure]]:
    """Write or validate all changes. Returns the number accepted, and the failure of each rejected request."""
    changes = [step for step in steps if step.action is not Action.UNCHANGED]
    # Deletions must share a request with each other, and with the edits that stop waiting for the deleted jobs.
    changes.sort(
        key=lambda step: (
            step.action is Action.DELETE or any(item.field.startswith("after") for item in step.differences)
        )
    )
    count = 0
    failures = []
    progress = Progress(len(changes), "checked" if dry_run else "written")
    batches = [changes[max(0, end - BATCH_SIZE) : end] for end in range(len(changes), 0, -BATCH_SIZE)]
    with ThreadPoolExecutor(CONCURRENCY) as pool:
        for results in pool.map(partial(_send, client, "?dryRun=true" if dry_run else ""), batches):
            for size, failure in results:
                count += 0 if failure else size
                failures += [failure] if failure else []
                progress.add(size)
    return count, failures


def _send(client: Client, query: str, steps: list[Step]) -> list[tuple[int, Failure | None]]:
    """Send changes in one request, or in several if it is too large. Returns the size and failure of each."""
    written = [step for step in steps if step.action is not Action.DELETE]
    body: dict[str, Any] = {
        "jobs": [
            {"job": step.document, "version": step.version, "keepPaused": step.keeps_paused}
            for step in written
        ],
        "remove": [step.name for step in steps if step.action is Action.DELETE],
    }
    if ids := {step.name: step.job_id for step in steps if step.job_id}:
        body["jobIds"] = ids
    try:
        if len(steps) == 1 or len(json.dumps(body)) <= MAX_BYTES:
            response = client.post(f"/jobs/apply{query}", body)
            warn_about_runs(None if query else response)
            return [(len(steps), None)]
    except Failure as failure:
        if failure.code != "payload_too_large" or len(steps) == 1:
            failure.problems = tuple(
                re.sub(r"^#/jobs/(\d+)/job", lambda match: f"{written[int(match[1])].name} #", line)
                for line in failure.problems
            )
            return [(len(steps), failure)]
    middle = len(steps) // 2
    return _send(client, query, steps[:middle]) + _send(client, query, steps[middle:])
