"""Explanation of a scheduled time of a job over HTTP.

The records are read in the job's shard. Causes that lie outside of it (workers, permits, upstream jobs, live nodes)
are looked up only for times that are still pending.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime

from pydantic import Field
from sqlalchemy import Connection

from tocsin import schedules
from tocsin.ids import format_job_id, parse_run_id
from tocsin.model import explain as why
from tocsin.model import time_facts
from tocsin.model.access import Scope
from tocsin.model.responses import Out
from tocsin.model.status import FINAL, RunStatus
from tocsin.store.jobs import Job, records
from tocsin.store.run_sql.related_runs import runs_of
from tocsin.store.runs import wait_causes
from tocsin.store.scheduled_times import occurrences
from tocsin.store.shards.transactions import driver
from tocsin_api.http.query import Query, QueryTime
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, Json, as_json, serialize
from tocsin_api.routes.explain_run import Cause, causes_of
from tocsin_api.routes.requested_times import requested_time


class TimeQuery(Query):
    """Scheduled time to explain."""

    at: QueryTime | None = Field(
        None,
        description="Scheduled time, or a date for the first one of that day; without an offset, in the job's "
        "time zone. Default: the last one that was due.",
    )


class StepOut(Out):
    """Event that explains the answer."""

    at: datetime | None
    text: str
    ref: str | None = Field(description="ID of a run.")


class ExplanationOut(Out):
    """Explanation of a scheduled time."""

    job_id: str
    job_name: str
    time_zone: str = Field(description="Time zone of the job, which local times in the texts use.")
    nominal_time: datetime = Field(
        description="Scheduled time that is explained, or the start of a day that has none."
    )
    code: why.Code
    answer: str = Field(description="The decisive cause in one sentence.")
    steps: list[StepOut] = Field(description="Events in the order of their times.")
    fix: str | None = Field(description="How to avoid the cause, or to run the time after all.")
    next_time: datetime | None = Field(description="Next scheduled time of the job.")


def explain(call: Call) -> ApiResponse:
    """GET /jobs/{jobId}/why"""
    query = call.query_as(TimeQuery)
    ref = call.job

    def read(conn: Connection) -> tuple[Job, time_facts.Facts, str | None]:
        job = records.get_or_deleted(conn, ref)
        at, skipped_wall, empty_day = requested_time(conn, job, query.at, "?at")
        # A name also means the deleted job that had it at that time, unless the present one has run the time.
        if ref.name and at < job.created_at and not runs_of(driver(conn), job.job_id, [at]):
            earlier = records.deleted_namesake(conn, ref, at)
            job = earlier if earlier and earlier.deleted_at and at < earlier.deleted_at else job
        facts = occurrences.facts(
            conn, job, call.namespace, at, retention=call.retention, names=call.principal.may(Scope.ADMIN)
        )
        facts = replace(facts, skipped_wall=skipped_wall, empty_day=empty_day)
        return job, facts, wait_causes.owner_of(conn, job.partition)

    job, facts, owner = call.transaction(ref.partition, read)
    return as_json(_view(job, facts, why.explain(_with_waits(call, facts, owner))))


def _with_waits(call: Call, facts: time_facts.Facts, owner: str | None) -> time_facts.Facts:
    """Add what is known outside of the job's shard, if the time is pending."""
    run = facts.run
    if facts.at > facts.now or (run is None and (facts.pending is None or facts.pending > facts.at)):
        return facts
    if run is not None and (run.status in FINAL or run.status == RunStatus.RUNNING):
        return facts
    owned = owner is not None and call.first_shard(lambda conn: wait_causes.is_live(conn, owner))
    if run is None:
        return replace(facts, owned=owned)
    key = parse_run_id(run.run_id)
    causes = causes_of(call, key)[1] if key else []
    return replace(facts, owned=owned, run=replace(run, waits=tuple(map(_wait, causes))))


def _wait(cause: Cause) -> time_facts.Wait:
    holders = [
        time_facts.BlockingRun(
            run_id=str(run.key),
            scheduled_at=run.stands_for or run.key.scheduled_at,
            job=run.job_name,
            status=run.status,
        )
        for run in cause.blocked_by
        if cause.code != "overlap"  # these are among the facts of the run
    ]
    return time_facts.Wait(
        code=cause.code, detail=cause.detail, fix=cause.fix, since=cause.since, holders=tuple(holders)
    )


def _view(job: Job, facts: time_facts.Facts, explanation: why.Explanation) -> Json:
    upcoming = None
    if facts.schedule is not None and not facts.paused and facts.deleted_at is None:
        upcoming = job.first_unused(schedules.next_after(facts.schedule, facts.now))
    return serialize(
        ExplanationOut,
        explanation,
        job_id=format_job_id(job.job_id),
        job_name=job.name,
        time_zone=facts.zone.name,
        nominal_time=facts.at,
        steps=[serialize(StepOut, step) for step in explanation.steps],
        next_time=upcoming,
    )


OPERATIONS = (
    Operation(
        "explainTime",
        "GET",
        "/jobs/{job_id}/why",
        explain,
        "Explain why a scheduled time of a job ran, ran late or did not run",
        tag="runs",
        query=TimeQuery,
        response=ExplanationOut,
        problems=("not_found",),
    ),
)
