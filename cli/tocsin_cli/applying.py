"""Planning and applying of job files; shared by `apply`, `diff` and the sample jobs of `tocsin dev`.

Each job is read with a GET and changed with a POST or PATCH only if it differs. Every change includes the version
that the plan is based on, so a job that has changed in the meantime is rejected (exit code 5) instead of overwritten.
More than MAX_UNBATCHED_JOBS jobs, and several deletions, are sent in batches; a rejected batch is sent again job by
job, to get an error for each one.

A set (`tocsin apply --set billing`) consists of the jobs with its name in the label SET. A job of the set without a
file is deleted; other jobs never are.

The label APPLIED of a job in a set holds a hash of its applied definition. If the hash no longer matches, the job has
been changed on the server, which the plan reports as drift.

The server validates every change in a dry run before the first one is written.

Weakness: the jobs are written separately. If a write fails after a successful dry run, for example because the server
stops, earlier jobs are already changed. The others are still tried, and applying again completes the rest.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import datetime
from typing import Any, TypeVar

from tocsin.model.job import JobDocument
from tocsin_cli.client import Client, job_path
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, usage
from tocsin_cli.files.jobfile import JobFile
from tocsin_cli.files.plan import Action, Step, plan_step
from tocsin_cli.terminal import Progress, warn_of_lost_runs
from tocsin_cli.views.counts import counted
from tocsin_cli.views.jobs import document_of

T = TypeVar("T")

MAX_UNBATCHED_JOBS = 20  # jobs that are sent one by one
MAX_DELETIONS = 20  # jobs that may be deleted without --max-delete; for large sets a fifth of the set
BATCH_SIZE = 200  # jobs per request
CONCURRENCY = 2  # requests: one uses the server while the other waits for the database
SET, APPLIED = "tocsin.set", "tocsin.applied"
FailureHandler = Callable[[Step, Failure], None]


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
    pages = (client.post("/jobs/lookup", {"names": batch}) for batch in _batches(names))
    return {job["name"]: job for page in pages for job in page["items"]}


def _step(entry: JobFile, existing: dict[str, Any] | None, now: datetime) -> Step:
    """Return the step for one job. Without --set, a job stays in its current set."""
    entry = entry.replacing(existing)
    labels = (existing or {}).get("labels") or {}
    current_set, applied = labels.get(SET), labels.get(APPLIED)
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
    members: Collection[str], jobs: Sequence[JobFile], name: str, max_deletions: int | None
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
    return [Step(name=member, action=Action.DELETE, body={}) for member in removed]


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


def validate_changes(client: Client, steps: Sequence[Step], on_failure: FailureHandler) -> Failure | None:
    """Validate all changes in a dry run, and call `on_failure` for each failure. Returns the first failure."""
    _, remaining = _send_batches(
        client, [step for step in steps if step.action is not Action.DELETE], dry_run=True
    )
    _, first = _send_one_by_one(remaining, on_failure, lambda step: _write(client, step, dry_run=True))
    return first


def apply_changes(
    client: Client, steps: Sequence[Step], on_failure: FailureHandler
) -> tuple[int, Failure | None]:
    """Write all changes, and call `on_failure` for each failure. Returns the number written and the first failure."""
    count, remaining = _send_batches(client, steps, dry_run=False)
    more, first = _send_one_by_one(remaining, on_failure, lambda step: _write(client, step))
    return count + more, first


def _send_batches(client: Client, steps: Sequence[Step], *, dry_run: bool) -> tuple[int, list[Step]]:
    """Send many changes in batches. Returns the number written, and the changes to send one by one."""
    changes = [step for step in steps if step.action is not Action.UNCHANGED]
    # Jobs that run after each other can only be deleted together.
    if len(changes) <= MAX_UNBATCHED_JOBS and sum(step.action is Action.DELETE for step in changes) < 2:
        return 0, changes
    count, remaining = 0, []
    progress = Progress(len(changes), "checked" if dry_run else "written")

    def send(batch: list[Step]) -> bool:
        try:
            warn_of_lost_runs(
                client.post(f"/jobs/apply{'?dryRun=true' if dry_run else ''}", _batch_body(batch))
            )
        except Failure as failure:
            if failure.exit_code is ExitCode.UNREACHABLE:
                raise
            return False
        return True

    with ThreadPoolExecutor(CONCURRENCY) as pool:
        for batch, written in zip(_batches(changes), pool.map(send, _batches(changes)), strict=True):
            count += len(batch) if written else 0
            remaining += [] if written else batch
            progress.add(len(batch))
    return count, remaining


def _batch_body(steps: Sequence[Step]) -> dict[str, Any]:
    return {
        "jobs": [
            {"job": step.document, "version": step.version, "keepPaused": step.keeps_paused}
            for step in steps
            if step.action is not Action.DELETE
        ],
        "remove": [step.name for step in steps if step.action is Action.DELETE],
    }


def _batches(items: Sequence[T]) -> Iterator[list[T]]:
    for start in range(0, len(items), BATCH_SIZE):
        yield list(items[start : start + BATCH_SIZE])


def _send_one_by_one(
    steps: Sequence[Step], on_failure: FailureHandler, act: Callable[[Step], None]
) -> tuple[int, Failure | None]:
    count = 0
    first: Failure | None = None
    for step in steps:
        try:
            act(step)
            count += 1
        except Failure as failure:
            on_failure(step, failure)
            first = first or failure
    return count, first


def _write(client: Client, step: Step, *, dry_run: bool = False) -> None:
    query = "?dryRun=true" if dry_run else ""
    if step.action is Action.DELETE:
        client.delete(job_path(step.name))
    elif step.action is Action.CREATE:
        job = client.post(f"/jobs{query}", step.body)
    else:
        job = client.patch(f"{job_path(step.job_id or step.name)}{query}", step.body, version=step.version)
    if step.action is not Action.DELETE and not dry_run:
        warn_of_lost_runs(job)
