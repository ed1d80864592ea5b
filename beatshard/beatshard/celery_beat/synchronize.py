"""Synchronize an app's jobs with its `beat_schedule`: create, change and remove only what differs.

Protocol: the jobs of an app carry the labels `source=beat` and `app=<name>`; other jobs are never changed. Jobs are
created in batches, each change is one transaction, and every step may be repeated, so that several beats can start at
the same time. A paused job stays paused. An interval that has not changed keeps its anchor, so a restart does not
move its times.

Of two versions of an app, the live one that started last decides: see `roster`.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from sqlalchemy import Connection, text
from sqlalchemy.exc import DataError

from beatshard.celery_beat.entries import SOURCE
from tocsin import clock
from tocsin.config.shard_map import Shard, ShardMap
from tocsin.errors import ConflictError, InvalidError, NotFoundError
from tocsin.ids import partition_of_name
from tocsin.model.job import JobDocument
from tocsin.model.problems import parse_job
from tocsin.model.tasks.celery_task import ROW_JOB
from tocsin.store import jobs
from tocsin.store.edits import job_edits
from tocsin.store.jobs import Job, JobRef, listing
from tocsin.store.shards import transactions
from tocsin.store.shards.partition_locations import PartitionMovedError

_OVERDUE_DELAY = timedelta(seconds=5)  # so that the time is still ahead when its edit is stored
_PAGE = 500  # jobs in one statement
# Index: jobs_deleted_name.
_DELETED = text("""
SELECT paused, definition -> 'schedule' AS schedule FROM jobs
WHERE partition_id = :partition AND namespace = :namespace AND name = :name AND deleted_at > :since
ORDER BY deleted_at DESC LIMIT 1
""")
UNSTORED = (InvalidError, DataError, UnicodeError)  # errors of one job's document when it is written


@dataclass(slots=True, kw_only=True)
class SyncResult:
    """Number of jobs that were created, changed, removed and kept."""

    created: int = 0
    changed: int = 0
    removed: int = 0
    kept: int = 0
    refused: list[str] = field(default_factory=list)  # a message for each job that cannot be stored


def synchronize(
    shards: ShardMap,
    namespace: str,
    app: str,
    documents: Iterable[JobDocument],
    *,
    removes: bool = True,
    since: datetime | None = None,
) -> SyncResult:
    """Make the app's jobs equal to these documents; its other jobs stay unless `removes` is set.

    The schedules of new jobs count from `since`. Raises ConflictError `name_taken`, before anything is written, when
    jobs of another origin have the names; ShardUnavailableError.
    """
    documents_by_name = {document.name: document for document in documents}
    present = existing_jobs(shards, namespace)
    before = {job.name: job for job in present if _owner(job.document) == app}
    new = [document for name, document in documents_by_name.items() if name not in before]
    _refuse_taken(_read(shards, namespace, new), app)
    _refuse_former(present, app)
    created = set(create_in_batches(shards, namespace, new, since))
    concurrent_jobs = _read(shards, namespace, [document for document in new if document.name not in created])
    before |= {job.name: job for job in concurrent_jobs if _owner(job.document) == app}
    result = SyncResult()
    for name, document in list(documents_by_name.items()):
        try:
            if name in created or (name not in before and _create(shards, namespace, [document], since)):
                result.created += 1
            elif _change(shards, namespace, app, document, before.get(name)):
                result.changed += 1
            else:
                result.kept += 1
        except UNSTORED as error:
            result.refused.append(f"job {name}: {unstored_reason(error)}")
            del documents_by_name[name]
    if removes:
        for name in before.keys() - documents_by_name.keys():
            result.removed += remove(shards, namespace, name)
    return result


def create_in_batches(
    shards: ShardMap, namespace: str, documents: Sequence[JobDocument], since: datetime | None
) -> Iterator[str]:
    """Create jobs and yield their names. The caller handles each of the other documents alone.

    A batch is left out if one of its names is taken, usually by another beat that has created the whole batch.
    """
    batches = deque(_batches(shards, namespace, documents))
    while batches:
        batch = batches.popleft()
        try:
            is_created = _create(shards, namespace, batch, since)
        except (*UNSTORED, PartitionMovedError):
            middle = len(batch) // 2
            batches += [batch[:middle], batch[middle:]] if middle else []
        else:
            yield from (document.name for document in batch if is_created)


def put(shards: ShardMap, namespace: str, app: str, document: JobDocument) -> Job:
    """Create or change one job of the app, and return it. Raises ConflictError `name_taken`."""
    ref = _ref(namespace, document.name)
    try:
        job = transactions.at(shards, ref.partition, _reading(ref))
        if not _change(shards, namespace, app, document, job):
            return job
    except NotFoundError:
        _create(shards, namespace, [document])
    return transactions.at(shards, ref.partition, _reading(ref))


def with_earlier_state(
    shards: ShardMap, namespace: str, document: JobDocument, since: datetime
) -> JobDocument:
    """Return the document with the pause and the anchor of its job, if that was deleted since this time."""
    partition = partition_of_name(namespace, document.name)
    parameters = {"partition": partition, "namespace": namespace, "name": document.name, "since": since}
    stored = transactions.at(
        shards, partition, lambda conn, _: conn.execute(_DELETED, parameters).mappings().first()
    )
    return document if stored is None else parse_job(_merged(dict(stored), document))


def unstored_reason(error: Exception) -> str:
    """Return the reason for one of the errors UNSTORED, without the statement."""
    if isinstance(error, InvalidError):
        return str(error)
    reason = str(getattr(error, "orig", error)).partition("\n")[0]
    return f"PostgreSQL cannot store it: {reason}; remove U+0000 and halves of surrogate pairs from its texts"


def existing_jobs(shards: ShardMap, namespace: str, app: str | None = None) -> list[Job]:
    """Return the jobs that come from an app's entries, or from those of any app."""
    labels = {"source": SOURCE, **({"app": app} if app else {})}
    job_filter = listing.JobFilter(namespace=namespace, labels=labels)
    jobs_found: list[Job] = []
    last: UUID | None = None
    while page := listing.newest(shards, job_filter, last, _PAGE):
        jobs_found += page
        last = page[-1].job_id
    return jobs_found


def _batches(
    shards: ShardMap, namespace: str, documents: Sequence[JobDocument]
) -> Iterator[list[JobDocument]]:
    """Yield the documents in batches that belong to one shard."""
    by_shard: dict[Shard, list[JobDocument]] = defaultdict(list)
    for document in documents:
        by_shard[shards.shard_of(partition_of_name(namespace, document.name))].append(document)
    for of_shard in by_shard.values():
        for first in range(0, len(of_shard), _PAGE):
            yield of_shard[first : first + _PAGE]


def _read(shards: ShardMap, namespace: str, documents: Sequence[JobDocument]) -> Iterator[Job]:
    """Yield the jobs that have the names of these documents."""
    for batch in _batches(shards, namespace, documents):
        names = [document.name for document in batch]
        yield from transactions.at(
            shards,
            partition_of_name(namespace, names[0]),
            lambda conn, _, names=names: listing.by_names(conn, namespace, names),  # type: ignore[misc]
        )


def _refuse_taken(namesakes: Iterable[Job], app: str) -> None:
    names_by_job: dict[str, list[str]] = {}
    for job in sorted(namesakes, key=lambda job: job.name):
        if (owner := _owner(job.document)) != app:  # otherwise another beat of this app has just created it
            names_by_job.setdefault(owner, []).append(job.name)
    if names_by_job:
        raise ConflictError(
            "\n".join(map(_conflict_message, names_by_job, names_by_job.values(), strict=False)),
            code="name_taken",
        )


def _refuse_former(present: Iterable[Job], app: str) -> None:
    """Refuse to start next to jobs of another app, which no beat would change or remove any more."""
    former: dict[str, list[str]] = {}
    for job in present:
        if (owner := _owner(job.document)) != app and not job.name.startswith(ROW_JOB):
            former.setdefault(owner, []).append(job.name)
    if former:
        raise ConflictError(
            "\n".join(map(_conflict_message, former, former.values(), strict=False)), code="name_taken"
        )


def _reading(ref: JobRef) -> Callable[[Connection, object], Job]:
    return lambda conn, _: jobs.get(conn, ref)


def _owner(document: dict[str, Any]) -> str:
    """Return the app from whose entries the job comes; empty when it comes from none."""
    labels = document["labels"]
    return str(labels.get("app", "")) if labels.get("source") == SOURCE else ""


def _conflict_message(owner: str, names: list[str]) -> str:
    listed = ", ".join(names)
    delete = f"or delete these jobs: for job in {' '.join(names)}; do tocsin job delete $job --yes; done"
    if owner:
        return (
            f"the Celery app {owner!r} already has jobs named {listed}; if this is the same app under a new name,"
            f" call it {owner!r} again, {delete}"
        )
    return f"jobs named {listed} already exist and do not come from a beat_schedule; rename the entries, {delete}"


def _ref(namespace: str, name: str) -> JobRef:
    return JobRef(partition=partition_of_name(namespace, name), namespace=namespace, name=name)


def _create(
    shards: ShardMap, namespace: str, documents: Sequence[JobDocument], since: datetime | None = None
) -> bool:
    def work(conn: Connection, _: object) -> list[Job]:
        return jobs.create_all(conn, documents, namespace, since=since)

    try:
        transactions.at(shards, partition_of_name(namespace, documents[0].name), work)
    except ConflictError:
        return False  # another beat was first, or the name is taken
    return True


def _change(shards: ShardMap, namespace: str, app: str, document: JobDocument, before: Job | None) -> bool:
    if before is not None and _merged(before.document, document) == before.document:
        return False
    ref = _ref(namespace, document.name)

    def change(stored: dict[str, Any]) -> dict[str, Any]:
        if (owner := _owner(stored)) != app:
            raise ConflictError(_conflict_message(owner, [document.name]), code="name_taken")
        return _merged(stored, document)

    def work(conn: Connection, _: object) -> bool:
        version = jobs.get(conn, ref).version
        return job_edits.edit(conn, ref, change).version != version

    return transactions.at(shards, ref.partition, work)


def _merged(stored: dict[str, Any], document: JobDocument) -> dict[str, Any]:
    """Return the new document with the values that a restart must not change."""
    new = document.document()
    new["paused"] = stored["paused"]
    old_schedule = stored["schedule"] or {}
    schedule = new["schedule"] or {}
    if "everySec" in schedule and schedule["everySec"] == old_schedule.get("everySec"):
        schedule["anchor"] = old_schedule["anchor"]
    elif "everySec" in schedule and "everySec" in old_schedule and old_schedule.get("anchor"):
        schedule["anchor"] = _first_time(old_schedule, schedule["everySec"], clock.now()).isoformat()
    return new


def _first_time(old_schedule: dict[str, Any], seconds: float, now: datetime) -> datetime:
    """Return the first time of a changed interval, which Celery counts from the last time of the old one."""
    since_last = (now - datetime.fromisoformat(old_schedule["anchor"])) % timedelta(
        seconds=old_schedule["everySec"]
    )
    return max(now - since_last + timedelta(seconds=seconds), now + _OVERDUE_DELAY).replace(microsecond=0)


def remove(shards: ShardMap, namespace: str, name: str) -> int:
    """Delete a job; return the number of deleted jobs."""
    ref = _ref(namespace, name)

    def work(conn: Connection, _: object) -> bool:
        return job_edits.remove(conn, ref) is not None

    try:
        return int(transactions.at(shards, ref.partition, work))
    except NotFoundError:
        return 0
