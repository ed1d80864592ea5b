"""Copy rows of django-celery-beat into jobs, and the jobs' runs back into the rows.

Protocol: a pass holds an advisory lock in the first shard from before it reads until everything is written, so an
older read cannot overwrite a newer one, however many beats there are. A pass without the lock does nothing. All rows
are read each time: the change marker of django-celery-beat misses `update()`, bulk operations and SQL.

An enabled, valid row has one job. The job of a disabled or invalid row is paused; a job that an operator paused stays
paused. A `last_run_at` at or after the job's pending time means that celery beat ran the task: the job continues from
there.

Weakness: a job that was edited instead of its row keeps the edit until the row changes, except another crontab or
interval, whose runs the sender would cancel.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from django.core.exceptions import ValidationError
from sqlalchemy import Connection, text

from beatshard.celery_beat import django_rows, django_state
from beatshard.celery_beat.django_jobs import (
    Project,
    RowError,
    has_rhythm,
    job_of_row,
    labels_of,
    last_run,
    name_of,
)
from beatshard.celery_beat.django_rows import Row
from beatshard.celery_beat.django_state import JobState
from beatshard.celery_beat.synchronize import (
    UNSTORED,
    SyncResult,
    create_in_batches,
    existing_jobs,
    remove,
    unstored_reason,
)
from beatshard.metrics import ROWS_REFUSED
from tocsin.clock import monotonic
from tocsin.config.shard_map import ShardMap
from tocsin.errors import ConflictError
from tocsin.ids import partition_of_name
from tocsin.model.job import JobDocument
from tocsin.model.tasks.celery_task import ROW_JOB, job_of_entry
from tocsin.store import jobs
from tocsin.store.edits import job_edits
from tocsin.store.jobs import Job, JobRef
from tocsin.store.shards import engine_for, transactions

log = logging.getLogger(__name__)
DISABLED = "disabled in the Django admin"
INVALID = "not valid in the Django admin: "
ROW_ERRORS = (RowError, *UNSTORED, ValueError, TypeError, OverflowError, RecursionError, ValidationError)
_LOCK_CHECK_JOBS = 500
_LOCK = "(hashtext('tocsin django beat'), hashtext(:app))"


@contextmanager
def _locked(shards: ShardMap, app: str, wait: float) -> Iterator[Callable[[], datetime] | None]:
    """Hold the lock, waiting `wait` seconds for it; then raises OperationalError.

    Yields a function that returns the database's time and raises when the lock was lost. Without `wait`, yields None
    if another beat has the lock.
    """
    with engine_for(shards.shards[0].url).begin() as conn:
        conn.execute(text("SET LOCAL idle_in_transaction_session_timeout = '60s'"))
        if not conn.execute(text(f"SELECT pg_try_advisory_xact_lock{_LOCK}"), {"app": app}).scalar_one():
            if not wait:
                yield None
                return
            conn.execute(text(f"SET LOCAL lock_timeout = '{round(wait * 1000)}ms'"))
            conn.execute(text(f"SELECT pg_advisory_xact_lock{_LOCK}"), {"app": app})
        yield lambda: transactions.database_now(conn)


@dataclass(slots=True, kw_only=True)
class Copier:
    """Copies rows of one project. Used by one thread."""

    shards: ShardMap
    namespace: str
    project: Project
    reading: float = 0.0  # duration of the last read in seconds
    _earlier: dict[str, Job] = field(default_factory=dict)  # of `beat_schedule`, from beatshard.Scheduler
    # Pending times when all runs were counted.
    _counted: dict[int, datetime | None] = field(default_factory=dict)
    _refused: dict[int, tuple[Any, ...]] = field(default_factory=dict)
    _equal: dict[int, tuple[Row, JobState]] = field(default_factory=dict)  # unchanged since an earlier pass

    def run_once(self, wait: float = 0, install: Callable[[], None] | None = None) -> SyncResult | None:
        """Do one pass, waiting up to `wait` seconds for the lock; None if another beat has it.

        `install` writes the settings' entries into the table. Raises the errors of Django's database,
        ShardUnavailableError, SQLAlchemyError.
        """
        with _locked(self.shards, self.project.app, wait) as now:
            if now is None:
                return None
            if install is not None:
                install()
                present = existing_jobs(self.shards, self.namespace, self.project.app)
                self._earlier = {job.name: job for job in present if not job.name.startswith(ROW_JOB)}
            started = monotonic()
            states = django_state.read(self.shards, self.namespace, self.project.app)
            rows = django_rows.read(states.keys())
            self.reading = monotonic() - started
            self._write_back(rows, states)
            created = self._create_all([row for pk, row in rows.items() if pk not in states], now)
            result = SyncResult(created=len(created))
            for pk in sorted((rows.keys() | states.keys()) - created):
                row = rows.get(pk)
                state = states.get(pk)
                try:
                    self._copy(pk, row, state, now, result)
                except ROW_ERRORS as error:
                    if row is None:
                        raise
                    self._refuse(row, state, error)
            for name in list(self._earlier):
                now()
                result.removed += remove(self.shards, self.namespace, name)
                del self._earlier[name]
            self._refused = {pk: row for pk, row in self._refused.items() if pk in rows}
            ROWS_REFUSED.set(len(self._refused))
            return result

    def _write_back(self, rows: Mapping[int, Row], states: Mapping[int, JobState]) -> None:
        """Write the newest run of each job, and the number of runs, into its row."""
        times = self.project.times
        due = {}
        for pk, state in states.items():
            row = rows.get(pk)
            if row is None or not row.enabled or row.once or self._counted.get(pk, pk) == state.next_at:
                continue
            with suppress(OverflowError):  # `_copy` refuses the row
                since = times.last_run(row) or times.instant(row.date_changed)
                if since is not None:
                    due[state.job_id] = (row, since)
        runs = django_state.runs_since(self.shards, [(job, since) for job, (_, since) in due.items()])
        new = [(due[job][0], times.stored(last), count) for job, (last, count) in runs.items()]
        django_rows.count_runs(sorted(new))
        # Checked again in the next pass, as a row may have been changed.
        written = {row.pk for row, _, _ in new}
        self._counted = {pk: state.next_at for pk, state in states.items() if pk not in written}

    def _create_all(self, rows: Sequence[Row], now: Callable[[], datetime]) -> set[int]:
        """Create the jobs of new rows in batches, and return the keys of those rows; `_copy` handles the others."""
        since = now()
        documents = []
        keys = {}
        for row in rows:
            is_ordinary = (
                row.enabled and row.pk not in self._refused and job_of_entry(row.name) not in self._earlier
            )
            with suppress(*ROW_ERRORS):
                if is_ordinary and not self._has_ended(row, None, lambda: since):
                    documents.append(job_of_row(row, self.project, since))
                    keys[documents[-1].name] = row.pk
        created = set[int]()
        for name in create_in_batches(self.shards, self.namespace, documents, since):
            if len(created) % _LOCK_CHECK_JOBS == 0:
                now()
            created.add(keys[name])
        return created

    def _copy(
        self,
        pk: int,
        row: Row | None,
        state: JobState | None,
        now: Callable[[], datetime],
        result: SyncResult,
    ) -> None:
        """Update the job of one row. Raises one of ROW_ERRORS if the row is not valid."""
        if row is not None and row.expires is None and self._equal.get(pk) == (row, state):
            result.kept += 1
            return
        self._equal.pop(pk, None)
        if row is not None and row.enabled and self._has_ended(row, state, now):
            if not django_rows.disable(row):
                return  # changed since it was read: the next pass decides
            log.info("django_task_ended name=%r: the row is disabled", row.name)
            row = row._replace(enabled=False)
        if row is None or not row.enabled:
            self._refused.pop(pk, None)
            if state is not None:
                now()
                self._retire(row, state, result)
        elif self._refused.get(pk) != _content(row):
            self._put(row, state, now, result)
            self._refused.pop(pk, None)

    def _has_ended(self, row: Row, state: JobState | None, now: Callable[[], datetime]) -> bool:
        expires = self.project.times.instant(row.expires)
        if expires is not None and expires <= now():
            return True
        if not row.once:
            return False
        if row.total_run_count > 0:  # celery beat ran the task, and had no time to disable the row
            return True
        if state is None or not state.once or state.paused or state.next_at is not None:
            return False
        # The row stays enabled until its task has been sent, because the sender reads it again.
        return state.only_run is None and state.spec == labels_of(row, self.project)["spec"]

    def _retire(self, row: Row | None, state: JobState, result: SyncResult) -> None:
        """Remove or pause the job of a row that was deleted or disabled."""
        by_operator = state.paused and not _paused_by_beat(state.pause_reason)
        if row is None or (state.once and not by_operator):
            result.removed += remove(self.shards, self.namespace, name_of(state.pk))
        elif not by_operator and state.pause_reason != DISABLED:
            self._pause(state.pk, DISABLED)
            result.changed += 1

    def _put(self, row: Row, state: JobState | None, now: Callable[[], datetime], result: SyncResult) -> None:
        """Create, change or resume the job of an enabled row. Raises RowError, InvalidError."""
        labels = labels_of(row, self.project)
        if state is None:
            self._create(row, now())
            result.created += 1
        elif state.next_at and (last := last_run(row, self.project.times)) and last >= state.next_at:
            log.info(
                "django_task_ran_elsewhere name=%r last_run_at=%s: its job continues from there",
                row.name,
                last,
            )
            self._create(row, now(), replace_job=True)
            result.changed += 1
        elif state.only_run == "withdrawn":  # the row was enabled again before any pass had seen the change
            self._create(row, now(), replace_job=True)
            result.changed += 1
        elif state.spec != labels["spec"] or not has_rhythm(row, self.project, state.rhythm):
            self._change(row, state, now(), same_times=False)
            result.changed += 1
        elif state.row != labels["row"] or (state.paused and _paused_by_beat(state.pause_reason)):
            self._change(row, state, now(), same_times=True)
            result.changed += 1
        else:
            self._equal[row.pk] = (row, state)
            result.kept += 1

    def _create(self, row: Row, now: datetime, *, replace_job: bool = False) -> None:
        document = job_of_row(row, self.project, now)
        earlier = self._earlier.get(job_of_entry(row.name))
        if earlier is not None:
            document = _continued(document, earlier)
        ref = self._ref(row.pk)

        def work(conn: Connection, _: object) -> None:
            before = jobs.get(conn, ref) if replace_job else earlier
            if replace_job:
                job_edits.remove(conn, ref)
            jobs.create(conn, document, self.namespace)
            if before is not None and before.document["paused"] and not _paused_by_beat(before.pause_reason):
                job_edits.set_paused(conn, ref, True, before.pause_reason)

        try:
            transactions.at(self.shards, ref.partition, work)
        except ConflictError:
            raise RowError(
                f"{ref} exists and is not of the app {self.project.app!r}; use a tocsin database for each project"
            ) from None

    def _change(self, row: Row, state: JobState, now: datetime, *, same_times: bool) -> None:
        ref = self._ref(row.pk)

        def work(conn: Connection, _: object) -> None:
            job = jobs.get(conn, ref)
            document = job_of_row(
                row, self.project, now, schedule=job.document["schedule"] if same_times else None
            )
            paused = job.document["paused"] and not _paused_by_beat(job.pause_reason)
            job_edits.edit(conn, ref, lambda _: {**document.document(), "paused": paused})

        if row.once and not same_times:
            self._create(row, now, replace_job=True)  # a time that has just passed is still run
        else:
            transactions.at(self.shards, ref.partition, work)

    def _refuse(self, row: Row, state: JobState | None, error: Exception) -> None:
        if self._refused.get(row.pk) == _content(row):
            return
        reason = reason_of(error)
        log.error("django_task_refused name=%r pk=%d: %s", row.name, row.pk, reason)
        if (
            state is not None
            and state.pause_reason != INVALID + reason
            and (not state.paused or _paused_by_beat(state.pause_reason))
        ):
            self._pause(row.pk, INVALID + reason)
        self._refused[row.pk] = _content(row)

    def _pause(self, pk: int, reason: str) -> None:
        ref = self._ref(pk)

        def work(conn: Connection, _: object) -> None:
            job_edits.set_paused(conn, ref, False)  # a job that is paused already would keep its reason
            job_edits.set_paused(conn, ref, True, reason)

        transactions.at(self.shards, ref.partition, work)

    def _ref(self, pk: int) -> JobRef:
        name = name_of(pk)
        return JobRef(partition=partition_of_name(self.namespace, name), namespace=self.namespace, name=name)


def reason_of(error: Exception) -> str:
    """Return why a row is not valid, for one of ROW_ERRORS."""
    if isinstance(error, UNSTORED):
        return unstored_reason(error)
    return str(error) if isinstance(error, RowError) else f"{error!r}; correct the task"


def _content(row: Row) -> tuple[Any, ...]:
    """Return a row without the fields that its runs change."""
    return row._replace(last_run_at=None, total_run_count=0, date_changed=None)


def _paused_by_beat(reason: str | None) -> bool:
    return reason is not None and (reason == DISABLED or reason.startswith(INVALID))


def _continued(document: JobDocument, earlier: Job) -> JobDocument:
    """Return a job that keeps the interval and the pending time that the entry had under beatshard.Scheduler."""
    schedule = document.document()["schedule"]
    before = earlier.document["schedule"] or {}
    if "at" in schedule or any(schedule.get(kind) != before.get(kind) for kind in ("everySec", "cron")):
        return document
    kept = {"anchor": before["anchor"]} if "anchor" in before else {}
    start = earlier.next_run_at and earlier.next_run_at.isoformat()
    return JobDocument.model_validate(
        {**document.document(), "schedule": {**schedule, **kept, "start": start}}
    )
