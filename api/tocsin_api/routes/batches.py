"""Batch operations on many jobs, runs or workflows in one request.

Each item is processed like a separate request: in its own transaction, with its own audit entry and its own use of
the request's Idempotency-Key. Items that fail are reported; the others are processed.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from typing import Literal

from pydantic import Field, model_validator
from pydantic_core import PydanticCustomError

from tocsin import json_body
from tocsin.errors import NotFoundError, TocsinError
from tocsin.ids import format_job_id, parse_job_id
from tocsin.model.duration import Document, Flag, Whole
from tocsin.model.responses import ErrorOut, Out
from tocsin.model.status import LIVE, Reason, RunStatus
from tocsin.store.jobs.listing import JobFilter, newest
from tocsin.store.runs import recent
from tocsin.store.runs.reading import RunFilter
from tocsin.store.shards.transactions import database_now
from tocsin.store.workflows import listing
from tocsin_api.http.bodies import Instant, ReasonBody
from tocsin_api.http.request import KEY_PROBLEMS, Call, Operation, idempotency_key
from tocsin_api.http.responses import ApiError, ApiResponse, as_json, problem, serialize
from tocsin_api.routes import jobs as job_routes
from tocsin_api.routes import runs as run_routes
from tocsin_api.routes import stopped_jobs
from tocsin_api.routes.workflows import workflow_actions as workflow_routes
from tocsin_api.routes.workflows import workflow_list

MAX_BATCH_ITEMS = 1000  # items per request
_Handler = Callable[[Call], ApiResponse]


class JobChoice(Document):
    """Filters of jobs; jobs must match all of them."""

    name: str | None = Field(
        None, max_length=128, description="Name; `*` matches any text, and `*text*` ignores case."
    )
    owner: str | None = Field(None, max_length=128, description="Jobs of this owner.")
    labels: dict[str, str] = Field(
        default_factory=dict, max_length=16, description="Labels that the jobs must have."
    )
    paused: Flag | None = Field(None, description="true: only paused jobs; false: only active jobs.")

    def filter(self, namespace: str) -> JobFilter:
        """Return the filter for the store."""
        return JobFilter(
            namespace=namespace, name=self.name, owner=self.owner, paused=self.paused, labels=self.labels
        )


class RunChoice(Document):
    """Filters of runs; runs must match all of them."""

    jobs: JobChoice = Field(default_factory=JobChoice, description="Filters of the runs' jobs.")
    status: tuple[RunStatus, ...] = Field((), max_length=8, description="Runs with one of these statuses.")
    reason: tuple[Reason, ...] = Field((), max_length=50, description="Runs with one of these reasons.")
    from_: Instant | None = Field(
        None, alias="from", description="Scheduled at or after this time; default: a day ago."
    )
    to: Instant | None = Field(None, description="Scheduled before this time.")


class WorkflowChoice(Document):
    """Filters of live workflows, as in `GET /workflows`; workflows must match all of them."""

    workflow: str | None = Field(None, max_length=255, description="Workflow function.")
    search: str | None = Field(None, max_length=255, description="Part of the ID, in any case.")
    labels: dict[str, str] = Field(
        default_factory=dict, max_length=16, description="Labels that the workflows must have."
    )
    release: str | None = Field(None, max_length=255, description=workflow_list.RELEASE)
    parent: str | None = Field(None, max_length=1000, description="ID of the parent workflow.")
    children: Flag = Field(True, description=workflow_list.CHILDREN)
    stuck: Flag = Field(False, description="Only workflows that have a `problem`.")
    cause: str | None = Field(None, max_length=1000, description=workflow_list.CAUSE)
    paused: Flag | None = Field(None, description=workflow_list.PAUSED)
    from_: Instant | None = Field(None, alias="from", description="Started at or after this time.")
    to: Instant | None = Field(None, description="Started before this time.")

    def filter(self, namespace: str) -> listing.WorkflowFilter:
        """Return the filter for the store."""
        return listing.WorkflowFilter(
            namespace=namespace,
            statuses=tuple(sorted(LIVE)),
            workflow=self.workflow,
            search=self.search,
            labels=self.labels,
            release=self.release,
            parent=self.parent,
            has_children=self.children,
            is_stuck=bool(self.stuck or self.cause),
            cause=self.cause,
            is_paused=self.paused,
            start=self.from_,
            end=self.to,
        )


class _Batch(Document):
    reason: str | None = Field(None, max_length=500, description="Free-text reason.")
    expect: Whole | None = Field(
        None,
        ge=0,
        le=MAX_BATCH_ITEMS,
        description="Expected number of matches. If the filter matches another number, nothing is changed.",
    )

    def check_selection(self, names: tuple[str, ...], selection: Document | None) -> None:
        """Raise PydanticCustomError unless the body has either names or a filter with `expect`."""
        if bool(names) == (selection is not None):
            raise PydanticCustomError(
                "batch_choice",
                "the body must have either a list of items or a filter",
                {"fix": "send exactly one of the two"},
            )
        if selection is not None and self.expect is None:
            raise PydanticCustomError(
                "batch_expect",
                "a filter requires the expected number of matches",
                {"at": "expect", "fix": "list the items first, and send their number as expect"},
            )


class JobBatch(_Batch):
    """Action on jobs, selected by name or by a filter."""

    action: Literal["pause", "resume", "run", "delete"] = Field(description="Action to perform on each item.")
    jobs: tuple[str, ...] = Field((), max_length=MAX_BATCH_ITEMS, description="Names or IDs of jobs.")
    filter: JobChoice | None = Field(None, description="Select all matching items; requires `expect`.")

    @model_validator(mode="after")
    def _check_selection(self) -> JobBatch:
        self.check_selection(self.jobs, self.filter)
        return self


class RunBatch(_Batch):
    """Action on runs, selected by ID or by a filter."""

    action: Literal["cancel", "retry"] = Field(description="Action to perform on each item.")
    runs: tuple[str, ...] = Field((), max_length=MAX_BATCH_ITEMS, description="IDs of runs.")
    keep_time: Flag | None = Field(None, description=run_routes.KEEP_TIME)
    filter: RunChoice | None = Field(None, description="Select all matching items; requires `expect`.")

    @model_validator(mode="after")
    def _check_selection(self) -> RunBatch:
        self.check_selection(self.runs, self.filter)
        return self


class WorkflowBatch(_Batch):
    """Action on workflows, selected by ID or by a filter."""

    action: Literal["retry-now", "pause", "resume", "cancel", "terminate"] = Field(
        description="Action to perform on each item."
    )
    workflows: tuple[str, ...] = Field(
        (), max_length=MAX_BATCH_ITEMS, description="IDs of workflows, or of their runs."
    )
    filter: WorkflowChoice | None = Field(None, description="Select all matching items; requires `expect`.")

    @model_validator(mode="after")
    def _check_selection(self) -> WorkflowBatch:
        self.check_selection(self.workflows, self.filter)
        return self


class _RunItem(ReasonBody, run_routes.RetryBody):
    """Body of the request for one run of a batch."""


class RefusedOut(Out):
    """Item that could not be processed."""

    id: str
    code: str
    detail: str
    fix: str


class BatchOut(Out):
    """Number of processed items, and the items that failed."""

    done: int
    refused: list[RefusedOut]
    warnings: list[ErrorOut] | None = Field(
        None,
        description="Only for paused and deleted jobs with live runs, resumed jobs that lost their only time, "
        "deleted channels in use, and the first retry that gets another time.",
    )


_JOBS: Mapping[str, _Handler] = {
    "pause": job_routes.pause,
    "resume": job_routes.resume,
    "run": run_routes.start_run,
    "delete": job_routes.delete_item,
}
_RUNS: Mapping[str, _Handler] = {"cancel": run_routes.cancel, "retry": run_routes.retry}
_WORKFLOWS: Mapping[str, tuple[str, _Handler]] = {  # with the name of the single operation
    "retry-now": ("retryWorkflowActivities", workflow_routes.retry_now),
    "pause": ("pauseWorkflow", workflow_routes.pause),
    "resume": ("resumeWorkflow", workflow_routes.resume),
    "cancel": ("cancelWorkflow", workflow_routes.cancel),
    "terminate": ("terminateWorkflow", workflow_routes.terminate),
}


def jobs(call: Call) -> ApiResponse:
    """POST /jobs/batch"""
    body: JobBatch = call.body
    names = body.jobs
    if body.filter is not None:
        matches = newest(call.settings.shards, body.filter.filter(call.namespace), None, MAX_BATCH_ITEMS + 1)
        names = _check_count(body, [format_job_id(job.job_id) for job in matches])
    item_body = run_routes.RunBody() if body.action == "run" else ReasonBody(reason=body.reason)
    name = "startRun" if body.action == "run" else f"{body.action}Job"
    call = replace(call, body=item_body, query=job_routes.DeleteQuery(), operation=name)
    return _process_items(
        call, "job_id", body.action, (_job_reference(name) for name in names), _JOBS[body.action]
    )


def runs(call: Call) -> ApiResponse:
    """POST /runs/batch"""
    body: RunBatch = call.body
    names = body.runs
    if (selection := body.filter) is not None:
        start = selection.from_ or call.first_shard(database_now) - timedelta(days=1)
        run_filter = RunFilter(
            statuses=selection.status, reasons=selection.reason, start=start, before=selection.to
        )
        job_filter = selection.jobs.filter(call.namespace)
        matches, missing = recent.newest(
            call.settings.shards, job_filter, run_filter, None, MAX_BATCH_ITEMS + 1
        )
        if missing:
            raise ApiError("shard_unavailable", missing[0].detail)
        names = _check_count(body, [str(run.key) for run in matches])
    item_body = _RunItem(reason=body.reason, keep_time=body.keep_time)
    call = replace(call, body=item_body, operation=f"{body.action}Run")
    return _process_items(call, "run_id", body.action, names, _RUNS[body.action])


def workflows(call: Call) -> ApiResponse:
    """POST /workflow-actions"""
    body: WorkflowBatch = call.body
    names = body.workflows
    if body.filter is not None:
        workflow_filter = body.filter.filter(call.namespace)
        matches = listing.page(call.settings.shards, workflow_filter, None, MAX_BATCH_ITEMS + 1)
        # Oldest first: a parent would otherwise continue with the end of its child.
        names = _check_count(body, [str(workflow.key) for workflow in reversed(matches)])
    operation, handler = _WORKFLOWS[body.action]
    call = replace(call, body=ReasonBody(reason=body.reason), operation=operation)
    return _process_items(call, "workflow_id", body.action, names, handler)


def _check_count(body: _Batch, ids: list[str]) -> tuple[str, ...]:
    if len(ids) != body.expect:
        count = f"more than {MAX_BATCH_ITEMS}" if len(ids) > MAX_BATCH_ITEMS else len(ids)
        raise ApiError("count_differs", f"expected {body.expect} matches, found {count}")
    return tuple(ids)


def _job_reference(name: str) -> str:
    return name if parse_job_id(name) else f"name:{name.removeprefix('name:')}"


def _process_items(
    call: Call, parameter: str, action: str, names: Iterable[str], handler: _Handler
) -> ApiResponse:
    """Process the items one after the other."""
    processed = 0
    refused = []
    warnings = []
    body = {name: value for name, value in call.body.model_dump().items() if value}
    headers = {name: value for name, value in call.headers.items() if name != "if-match"}
    for name in names:
        url_path = f"/{parameter.removesuffix('_id')}s/{name}/{action}"
        item = replace(
            call, path={parameter: name}, url_path=url_path, raw_body=body, headers=headers, key=None
        )
        try:
            response = json.loads(handler(idempotency_key(item, "POST", json_body.canonical(body))).body)
            warnings += [
                warning
                for warning in response.get("warnings") or ()
                if warning["code"] in (*stopped_jobs.CODES, "channel_in_use")
            ]
            processed += 1
            if action == "retry" and not warnings:
                warnings += response.get("warnings") or ()
        except NotFoundError as error:
            refused.append(serialize(RefusedOut, error, id=name, detail=str(error), fix="leave it out"))
        except TocsinError as error:
            document = SimpleNamespace(**json_body.loads(problem(error, call.request_id).body))
            refused.append(serialize(RefusedOut, document, id=name))
    return as_json(
        serialize(BatchOut, done=processed, refused=refused) | ({"warnings": warnings} if warnings else {})
    )


OPERATIONS = (
    Operation(
        "changeJobs",
        "POST",
        "/jobs/batch",
        jobs,
        "Pause, resume, run or delete many jobs",
        tag="jobs",
        request=JobBatch,
        response=BatchOut,
        problems=("count_differs", *KEY_PROBLEMS),
        idempotent=True,
    ),
    Operation(
        "changeRuns",
        "POST",
        "/runs/batch",
        runs,
        "Cancel or rerun many runs",
        tag="runs",
        request=RunBatch,
        response=BatchOut,
        problems=("count_differs", *KEY_PROBLEMS),
        idempotent=True,
    ),
    Operation(
        "changeWorkflows",
        "POST",
        "/workflow-actions",
        workflows,
        "Retry, pause, resume, cancel or terminate many workflows",
        tag="workflows",
        request=WorkflowBatch,
        response=BatchOut,
        problems=("count_differs", "not_found", *KEY_PROBLEMS),
        idempotent=True,
    ),
)
