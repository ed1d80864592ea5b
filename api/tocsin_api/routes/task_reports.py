"""Reports of the Celery hook. Each report is authorized by the callback token of its attempt."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from datetime import timedelta
from functools import partial

from pydantic import Field

from tocsin.errors import ShardUnavailableError
from tocsin.ids import parse_run_id
from tocsin.model.access import Scope
from tocsin.model.delivery import Progress, State, Verdict
from tocsin.model.duration import Document, Flag, Whole
from tocsin.model.responses import Out
from tocsin.security.callback_token import read_callback_token
from tocsin.store.attempts import task_reports
from tocsin.store.attempts.task_reports import TaskReport
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiError, ApiResponse, as_json, serialize
from tocsin_api.routes.callbacks import MAX_DELAY, MESSAGE_CHARS, TOKEN_HEADER, CompletionBody, report_of

MAX_REPORTS = 1000
STORE_SECONDS = 4.0  # less than the hook waits, so that a slow shard does not fail the reports for the others


class TaskProgressBody(Document):
    """State of a task in a Celery worker."""

    state: State = Field(description="With `starting`, the task begins only if the report is accepted.")
    holder: str = Field(max_length=64, description="ID of this delivery of the message.")
    sequence: Whole = Field(
        0, ge=-1, lt=2**31, description="Rises with each retry or replacement of the task."
    )
    delay_sec: float = Field(0, ge=0, le=MAX_DELAY, description="Time until a waiting task is due.")
    lease_sec: float = Field(gt=0, le=3600, description="Time within which the next report follows.")
    has_lease: Flag = Field(False, description="Whether the task may be lost if that report is missing.")
    note: str | None = Field(None, max_length=MESSAGE_CHARS, description="Status message.")


class TaskReportBody(Document):
    """Report about one task, with `progress` or `outcome`."""

    run_id: str = Field(max_length=200, description="Run that waits for the task.")
    token: str = Field(max_length=200, description="Callback token in the task's message.")
    progress: TaskProgressBody | None = Field(None, description="State of a task that has not ended.")
    outcome: CompletionBody | None = Field(None, description="End of the task.")


class TaskReportsBody(Document):
    """Reports of a Celery worker."""

    reports: list[TaskReportBody] = Field(max_length=MAX_REPORTS, description="Reports, the oldest first.")


class VerdictsOut(Out):
    """Responses to reports."""

    verdicts: list[Verdict] = Field(
        description="One for each report. Repeat a report that gets `unavailable`."
    )


async def store(call: Call) -> ApiResponse:
    """POST /task-reports"""
    reports = await call.runtime.compute(lambda: [_read(call, body) for body in call.body.reports])
    verdicts: dict[TaskReport | None, Verdict] = {None: Verdict.REFUSED}

    async def store_report(report: TaskReport) -> None:
        if batches := call.runtime.for_item(0).batches(report.key.partition):
            verdicts[report] = await batches.store_report(report)

    with suppress(TimeoutError):
        async with asyncio.timeout(STORE_SECONDS):
            await asyncio.gather(*map(store_report, filter(None, reports)))
    failed = [
        report.key.partition for report in reports if report and verdicts.get(report) is Verdict.UNAVAILABLE
    ]
    for partition in {call.settings.shards.shard_of(partition): partition for partition in failed}.values():
        with suppress(ShardUnavailableError):  # a transaction finds the partitions that have moved
            await call.runtime.in_thread(partial(call.transaction, partition, lambda _: None))
    return as_json(
        serialize(VerdictsOut, verdicts=[verdicts.get(report, Verdict.UNAVAILABLE) for report in reports])
    )


def _read(call: Call, body: TaskReportBody) -> TaskReport | None:
    key = parse_run_id(body.run_id)
    token = read_callback_token(body.token)
    if key is None or token is None:
        return None
    if body.outcome is not None:  # without a mask, because a Celery task gets no secrets
        return TaskReport(key, token, report_of(body.outcome, "celery", call.settings.output_limit, None))
    if (fields := body.progress) is None:
        return None
    progress = Progress(
        state=fields.state,
        holder=fields.holder,
        sequence=fields.sequence,
        delay=timedelta(seconds=fields.delay_sec),
        lease=timedelta(seconds=fields.lease_sec),
        has_lease=fields.has_lease,
    )
    return TaskReport(key, token, progress, fields.note)


def note_probe(call: Call) -> ApiResponse:
    """POST /runs/{runId}/probe. An outdated token is accepted, because most probes arrive after their task."""
    key, token = call.run, call.headers.get(TOKEN_HEADER)
    if not token:
        raise ApiError("bad_token", f"the header {TOKEN_HEADER} is missing")
    call.transaction(key.partition, lambda conn: task_reports.note_probe(conn, key, token))
    return ApiResponse(status=204)


OPERATIONS = (
    Operation(
        "reportTasks",
        "POST",
        "/task-reports",
        store,
        "Report the states and outcomes of Celery tasks, with their callback tokens",
        tag="runs",
        request=TaskReportsBody,
        response=VerdictsOut,
        needs=Scope.PUBLIC,
    ),
    Operation(
        "reportProbe",
        "POST",
        "/runs/{run_id}/probe",
        note_probe,
        "Report that the probe for a Celery task has passed its queue",
        tag="runs",
        status=204,
        request=CompletionBody,
        problems=("bad_token", "not_found"),
        token=True,
    ),
)
