"""Table of operations, from which routes, validation and the OpenAPI document are generated."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from pydantic import BaseModel

from tocsin.model.access import Scope
from tocsin.model.job import JobDocument
from tocsin_api.http.request import Call
from tocsin_api.http.responses import Answer
from tocsin_api.routes import access, calendar, findings, maintenance, quotas, retry_preview, run_summary
from tocsin_api.routes import backfills as backfill
from tocsin_api.routes import batches as bulk
from tocsin_api.routes import callbacks as callback
from tocsin_api.routes import common_models as m
from tocsin_api.routes import dead_letters as dead
from tocsin_api.routes import explain_run as why
from tocsin_api.routes import explain_time as why_job
from tocsin_api.routes import health as other
from tocsin_api.routes import job_sets as sets
from tocsin_api.routes import jobs as job
from tocsin_api.routes import logs as log
from tocsin_api.routes import queues as queue
from tocsin_api.routes import run_search as search
from tocsin_api.routes import runs as run
from tocsin_api.routes import secrets as secret
from tocsin_api.routes import service_levels as level
from tocsin_api.routes import workers as worker
from tocsin_api.routes.common_queries import DeleteQuery, PageQuery, SpanQuery, WaitQuery, WriteQuery
from tocsin_api.routes.delayed_tasks import add_delayed_tasks
from tocsin_api.workflow_operations import KEYED, add_workflows

Handler = Callable[[Call], Answer]
PATCH = "merge-patch"  # a body that is validated after merging


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """Method of a path. `problems` lists its problem codes in addition to those that every operation can return."""

    name: str
    method: str
    path: str
    handler: Handler
    summary: str
    tag: str
    status: int = 200
    also: int | None = None  # another status with the same body: the item existed already, or a dry run
    request: type[BaseModel] | str | None = None
    query: type[BaseModel] | None = None
    response: type[BaseModel] | None = None
    problems: tuple[str, ...] = ()
    headers: tuple[str, ...] = ()  # response headers
    keyed: bool = False  # accepts Idempotency-Key
    matched: bool = False  # accepts If-Match
    token: bool = False  # requires Tocsin-Callback-Token
    streams: bool = False  # the handler is called repeatedly until the answer is final
    waits: bool = False  # with `waitSec` the handler is called repeatedly until the answer is final
    needs: Scope | None = None  # default: READ for GET, WRITE for other methods
    secret: bool = False  # the body is left out of the audit log
    for_teams: bool = False  # operators may make this change on behalf of another team

    @property
    def scope(self) -> Scope:
        """Permission that the caller needs."""
        if self.token:
            return Scope.PUBLIC  # the callback token of the attempt is sufficient
        return self.needs or (Scope.READ if self.method == "GET" else Scope.WRITE)

    @property
    def changes(self) -> bool:
        """Whether calls are recorded in the audit log."""
        return self.method != "GET" and self.scope not in (Scope.PUBLIC, Scope.READ)

    @property
    def parameters(self) -> list[str]:
        """Names of the path parameters."""
        return [part[1:-1] for part in self.path.split("/") if part.startswith("{")]


_JOB: dict[str, Any] = {"tag": "jobs"}
_RUN: dict[str, Any] = {"tag": "runs"}


@dataclass(frozen=True, slots=True)
class _Table:
    rows: list[Operation] = field(default_factory=list)

    def add(self, name: str, method: str, path: str, handler: Handler, summary: str, **more: Any) -> None:
        self.rows.append(
            Operation(name=name, method=method, path=path, handler=handler, summary=summary, **more)
        )


def _build() -> tuple[Operation, ...]:
    table = _Table()
    _add_jobs(table.add)
    _add_sets(table.add)
    _add_bulk(table.add)
    _add_runs(table.add)
    _add_backfills(table.add)
    _add_logs(table.add)
    _add_progress(table.add)
    _add_secrets(table.add)
    _add_dead_letters(table.add)
    add_workflows(table.add)
    add_delayed_tasks(table.add)
    _add_access(table.add)
    _add_cluster(table.add)
    _add_public(table.add)
    return tuple(table.rows)


def _add_cluster(add: Callable[..., None]) -> None:
    add(
        "previewSchedule", "POST", "/schedules/preview", other.preview, "Preview the next times of a schedule",
        tag="schedules", request=m.PreviewBody, response=m.PreviewOut, needs=Scope.READ,
    )  # fmt: skip
    add(
        "getCalendar", "GET", "/occurrences", calendar.occurrences, "Count the scheduled times of all jobs by hour",
        tag="schedules", query=calendar.CalendarQuery, response=calendar.CalendarOut,
    )  # fmt: skip
    add(
        "listServiceLevels", "GET", "/service-levels", level.levels, "Count kept and missed service levels by job",
        tag="schedules", query=level.LevelQuery, response=level.LevelPage, problems=("bad_cursor", "not_found"),
        headers=("Link",),
    )  # fmt: skip
    add(
        "listBreaches", "GET", "/breaches", level.breaches, "List scheduled times that missed a service level",
        tag="schedules", query=level.BreachQuery, response=level.BreachPage, problems=("bad_cursor", "not_found"),
        headers=("Link",),
    )  # fmt: skip
    add(
        "listWorkers", "GET", "/workers", worker.index, "List workers", tag="server", response=worker.WorkerPage,
        needs=Scope.CLUSTER,
    )  # fmt: skip
    add(
        "listQueues", "GET", "/queues", queue.index, "List queues with their backlog and workers",
        tag="server", response=queue.QueuePage, problems=("broker_unavailable",), needs=Scope.CLUSTER,
    )  # fmt: skip
    add(
        "setDuty", "PUT", "/workers/{worker_id}/duty", worker.put_duty, "Cordon, drain or uncordon a worker",
        tag="server", request=worker.DutyBody, response=worker.WorkerOut, problems=("not_found",),
        needs=Scope.CLUSTER,
    )  # fmt: skip
    add(
        "getMaintenance", "GET", "/maintenance", maintenance.read, "Get the maintenance mode", tag="server",
        response=maintenance.MaintenanceOut,
    )  # fmt: skip
    add(
        "setMaintenance", "PUT", "/maintenance", maintenance.put, "Pause or resume all scheduling", tag="server",
        request=maintenance.MaintenanceBody, response=maintenance.MaintenanceOut, needs=Scope.CLUSTER,
    )  # fmt: skip
    add(
        "listFindings", "GET", "/findings", findings.index, "List problems of the cluster, as `tocsin doctor` does",
        tag="server", response=findings.FindingPage, needs=Scope.CLUSTER,
    )  # fmt: skip


def _add_public(add: Callable[..., None]) -> None:
    open_to_all: dict[str, Any] = {"tag": "server", "needs": Scope.PUBLIC}
    add(
        "explainProblem", "GET", "/problems/{code}", other.explain, "Describe a problem type",
        problems=("not_found",), **open_to_all,
    )  # fmt: skip
    add(
        "health",
        "GET",
        "/healthz",
        other.health,
        "Check that the process responds",
        response=m.HealthOut,
        **open_to_all,
    )
    add(
        "ready",
        "GET",
        "/readyz",
        other.ready,
        "Check that the shards respond",
        response=m.HealthOut,
        **open_to_all,
    )


def _add_jobs(add: Callable[..., None]) -> None:
    path = "/jobs/{job_id}"
    add(
        "createJob", "POST", "/jobs", job.create, "Create a job", **_JOB, status=201, also=200, request=JobDocument,
        query=WriteQuery, response=m.JobOut, problems=("name_taken", *KEYED), headers=("Location", "ETag"),
        keyed=True,
    )  # fmt: skip
    add(
        "listJobs", "GET", "/jobs", job.index, "List jobs, newest first", **_JOB, query=m.JobQuery,
        response=m.JobPage, problems=("bad_cursor",), headers=("Link",),
    )  # fmt: skip
    add(
        "getJob", "GET", path, job.read, "Get a job", **_JOB, response=m.JobOut,
        problems=("not_found", "bad_header"), headers=("ETag",),
    )  # fmt: skip
    add(
        "updateJob", "PATCH", path, job.patch, "Change a job (merge patch)", **_JOB, request=PATCH,
        query=WriteQuery, response=m.JobOut, problems=("not_found", "stale_version", "workflow_id_taken", *KEYED),
        headers=("ETag",), keyed=True, matched=True,
    )  # fmt: skip
    add(
        "deleteJob", "DELETE", path, job.delete, "Delete a job and its trigger", **_JOB, status=204,
        query=DeleteQuery, problems=("not_found", "stale_version", "bad_header", "job_in_use"), matched=True,
    )  # fmt: skip
    for name, handler, summary in (
        ("pause", job.pause, "Pause a job"),
        ("resume", job.resume, "Resume a job from its next scheduled time"),
    ):
        add(
            f"{name}Job", "POST", f"{path}/{name}", handler, summary, **_JOB, request=m.ReasonBody,
            response=m.JobOut, problems=("not_found", "stale_version", *KEYED), headers=("ETag",),
            keyed=True, matched=True,
        )  # fmt: skip


def _add_sets(add: Callable[..., None]) -> None:
    add(
        "lookUpJobs", "POST", "/jobs/lookup", sets.look_up, "Get several jobs by name", **_JOB,
        request=sets.LookUpBody, response=m.JobPage, needs=Scope.READ,
    )  # fmt: skip
    add(
        "applyJobs", "POST", "/jobs/apply", sets.apply, "Create, update and delete jobs to match a set of documents",
        **_JOB, request=sets.ApplyBody, query=WriteQuery, response=sets.ApplyOut,
        problems=("name_taken", "not_found", "stale_version", "job_in_use", "workflow_id_taken"),
    )  # fmt: skip


def _add_bulk(add: Callable[..., None]) -> None:
    add(
        "searchRuns", "GET", "/runs", search.runs, "Search the runs of all jobs, newest first", **_RUN,
        query=search.RunSearchQuery, response=search.FoundPage, problems=("bad_cursor",), headers=("Link",),
    )  # fmt: skip
    add(
        "summarizeRuns", "GET", "/runs/summary", run_summary.summary, "Count runs by reason, job or hour",
        **_RUN, query=run_summary.SummaryQuery, response=run_summary.GroupPage,
    )  # fmt: skip
    add(
        "readEvents", "GET", "/events", search.events, "List state changes of runs since `after`", **_RUN,
        query=search.EventQuery, response=search.EventPage, problems=("bad_cursor",), waits=True,
    )  # fmt: skip
    add(
        "followEvents", "GET", "/events/stream", search.follow,
        "Stream state changes of runs as server-sent events or NDJSON", **_RUN, query=search.StreamQuery,
        problems=("bad_cursor",), streams=True,
    )  # fmt: skip
    add(
        "previewRetry", "POST", "/runs/retry-preview", retry_preview.preview,
        "Count the finished work that a retry of workflows would repeat", **_RUN,
        request=retry_preview.RetryPreviewBody, response=retry_preview.RetryPreviewOut, needs=Scope.READ,
    )  # fmt: skip
    for items, handler, summary, body, tag in (
        ("jobs", bulk.jobs, "Pause, resume, run or delete many jobs", bulk.JobBatch, _JOB),
        ("runs", bulk.runs, "Cancel or rerun many runs", bulk.RunBatch, _RUN),
    ):
        add(
            f"change{items.capitalize()}", "POST", f"/{items}/batch", handler, summary, **tag, request=body,
            response=bulk.BatchOut, problems=("count_differs", *KEYED), keyed=True,
        )  # fmt: skip


def _add_runs(add: Callable[..., None]) -> None:
    add(
        "startRun", "POST", "/jobs/{job_id}/runs", run.start, "Start a manual run", **_RUN, status=202,
        request=m.RunBody, response=m.RunOut, problems=("not_found", "run_exists", "workflow_id_taken", *KEYED),
        headers=("Location",), keyed=True,
    )  # fmt: skip
    add(
        "listRuns", "GET", "/jobs/{job_id}/runs", run.history, "List a job's runs, newest first", **_RUN,
        query=m.RunQuery, response=m.RunPage, problems=("not_found", "bad_cursor"), headers=("Link",),
    )  # fmt: skip
    add(
        "listOccurrences", "GET", "/jobs/{job_id}/occurrences", run.occurrences,
        "List past and upcoming scheduled times of a job with their outcomes", **_RUN, query=SpanQuery,
        response=m.OccurrencePage, problems=("not_found",),
    )  # fmt: skip
    add(
        "explainTime", "GET", "/jobs/{job_id}/why", why_job.explain,
        "Explain why a scheduled time of a job ran, ran late or did not run", **_RUN, query=why_job.TimeQuery,
        response=why_job.ExplanationOut, problems=("not_found",),
    )  # fmt: skip
    add(
        "getRun", "GET", "/runs/{run_id}", run.read, "Get a run with its attempts and output", **_RUN,
        query=WaitQuery, response=m.RunOut, problems=("not_found", "gone"), waits=True,
    )  # fmt: skip
    add(
        "explainRun", "GET", "/runs/{run_id}/why", why.why, "Explain what a run waits for", **_RUN,
        response=why.WhyOut, problems=("not_found", "gone"),
    )  # fmt: skip
    for name, handler, summary, conflicts, body in (
        (
            "retry",
            run.retry,
            "Rerun a finished run as a new run",
            ("run_not_final", "workflow_id_taken"),
            m.RetryBody,
        ),
        ("cancel", run.cancel, "Cancel a run", ("run_final",), m.ReasonBody),
    ):
        add(
            f"{name}Run", "POST", f"/runs/{{run_id}}/{name}", handler, summary, **_RUN, status=202,
            request=body, response=m.RunOut, problems=("not_found", "gone", *conflicts, *KEYED),
            headers=("Location",), keyed=True,
        )  # fmt: skip
    add(
        "completeRun", "POST", "/runs/{run_id}/complete", callback.complete,
        "Report the outcome of a run, with its callback token", **_RUN, status=204, request=callback.CompletionBody,
        problems=("bad_token", "not_found", *KEYED), keyed=True, token=True,
    )  # fmt: skip


def _add_backfills(add: Callable[..., None]) -> None:
    tag: dict[str, Any] = {"tag": "backfills"}
    add(
        "startBackfill", "POST", "/jobs/{job_id}/backfills", backfill.start,
        "Run the scheduled times of a past range that never ran, or repeat them", **tag, status=201, also=200,
        request=backfill.BackfillBody, query=WriteQuery, response=backfill.BackfillOut,
        problems=("not_found", "backfill_exists", *KEYED), headers=("Location",), keyed=True,
    )  # fmt: skip
    add(
        "listBackfills", "GET", "/backfills", backfill.index, "List backfills, newest first", **tag,
        query=backfill.BackfillQuery, response=backfill.BackfillPage, problems=("bad_cursor", "not_found"),
        headers=("Link",),
    )  # fmt: skip
    path = "/backfills/{backfill_id}"
    add(
        "getBackfill", "GET", path, backfill.read, "Get a backfill", **tag, response=backfill.BackfillOut,
        problems=("not_found",),
    )  # fmt: skip
    for name, handler, summary in (
        ("pause", backfill.pause, "Pause a backfill; its unfinished runs continue"),
        ("resume", backfill.resume, "Resume a backfill"),
        ("cancel", backfill.cancel, "Cancel a backfill and its unfinished runs"),
    ):
        add(
            f"{name}Backfill", "POST", f"{path}/{name}", handler, summary, **tag, request=m.ReasonBody,
            response=backfill.BackfillOut, problems=("not_found", "backfill_final", *KEYED), keyed=True,
        )  # fmt: skip


def _add_logs(add: Callable[..., None]) -> None:
    add(
        "readLogs", "GET", "/runs/{run_id}/logs", log.read, "Get the log lines of a run", **_RUN,
        query=log.LogQuery, response=log.LinePage, problems=("not_found", "gone", "bad_cursor"),
    )  # fmt: skip
    add(
        "followRun", "GET", "/runs/{run_id}/events", log.events,
        "Stream log lines and state changes of a run as server-sent events or NDJSON", **_RUN, query=log.LogQuery,
        problems=("not_found", "gone", "bad_cursor"), streams=True,
    )  # fmt: skip


def _add_progress(add: Callable[..., None]) -> None:
    add(
        "reportProgress", "POST", "/runs/{run_id}/progress", callback.progress,
        "Report the progress of a run, with its callback token", **_RUN, status=204, request=callback.ProgressBody,
        problems=("bad_token", "not_found", "no_total"), token=True,
    )  # fmt: skip


def _add_secrets(add: Callable[..., None]) -> None:
    tag: dict[str, Any] = {"tag": "secrets"}
    add(
        "listSecrets", "GET", "/secrets", secret.index, "List secrets, without values", **tag, query=PageQuery,
        response=secret.SecretPage, problems=("bad_cursor",), headers=("Link",),
    )  # fmt: skip
    add(
        "setSecret", "PUT", "/secrets/{secret_name}", secret.put, "Create a secret, or set its next value", **tag,
        request=secret.SecretBody, response=secret.SecretOut, problems=("secret_key",),
        needs=Scope.ADMIN, secret=True,
    )  # fmt: skip
    add(
        "deleteSecret", "DELETE", "/secrets/{secret_name}", secret.delete, "Delete a secret", **tag, status=204,
        query=secret.ForceQuery, problems=("not_found", "secret_in_use"), needs=Scope.ADMIN,
    )  # fmt: skip
    add(
        "rotateSecrets", "POST", "/secrets/rotate", secret.rotate,
        "Re-encrypt all secrets with the operator's current key", **tag, request=m.EmptyBody,
        response=secret.RotatedOut, problems=("secret_key",), needs=Scope.CLUSTER,
    )  # fmt: skip


def _add_dead_letters(add: Callable[..., None]) -> None:
    tag: dict[str, Any] = {"tag": "dead letters"}
    add(
        "listDeadRuns", "GET", "/dead-letters", dead.runs, "List permanently failed runs, latest first",
        **tag, query=dead.DeadRunQuery, response=dead.DeadRunPage, problems=("bad_cursor", "not_found"),
        headers=("Link",),
    )  # fmt: skip
    for name, handler, summary in (
        ("redrive", dead.redrive, "Repeat permanently failed runs with their original scheduled times"),
        ("discard", dead.discard, "Remove runs from the dead letters; their history is kept"),
    ):
        add(
            f"{name}DeadRuns", "POST", f"/dead-letters/{name}", handler, summary, **tag, request=dead.ChosenRuns,
            response=dead.DoneOut,
            problems=("count_differs", "not_found", *(["workflow_id_taken"] if name == "redrive" else [])),
        )  # fmt: skip
    add(
        "listDeadMessages", "GET", "/dead-messages", dead.messages, "List messages that no worker could decode",
        **tag, query=dead.MessageQuery, response=dead.DeadMessagePage, problems=("bad_cursor",), headers=("Link",),
        needs=Scope.CLUSTER,
    )  # fmt: skip
    add(
        "getDeadMessage", "GET", "/dead-messages/{message_id}", dead.message, "Get an undecodable message", **tag,
        response=dead.DeadMessageOut, problems=("not_found",), needs=Scope.CLUSTER,
    )  # fmt: skip
    for name, handler, summary in (
        ("redrive", dead.redrive_messages, "Send undecodable messages to their queues again"),
        ("discard", dead.discard_messages, "Delete undecodable messages"),
    ):
        add(
            f"{name}DeadMessages", "POST", f"/dead-messages/{name}", handler, summary, **tag,
            request=dead.ChosenMessages, response=dead.DoneOut,
            needs=Scope.CLUSTER, problems=("not_found", "conflict", "broker_unavailable"),
        )  # fmt: skip


def _add_access(add: Callable[..., None]) -> None:
    tag: dict[str, Any] = {"tag": "access"}
    add(
        "getQuota", "GET", "/quota", quotas.read, "Get the team's quotas and usage", **tag, response=quotas.QuotaOut,
    )  # fmt: skip
    add(
        "whoAmI", "GET", "/whoami", access.whoami, "Get the current principal", **tag, response=access.PrincipalOut,
    )  # fmt: skip
    add(
        "createSession", "POST", "/session", access.create_session, "Log a browser in: store a token in a cookie",
        **tag, request=access.SessionBody, response=access.PrincipalOut, problems=("unauthenticated",),
        needs=Scope.PUBLIC, headers=("Set-Cookie",), secret=True,
    )  # fmt: skip
    add(
        "deleteSession", "DELETE", "/session", access.delete_session, "Log a browser out", **tag, status=204,
        headers=("Set-Cookie",), needs=Scope.PUBLIC,
    )  # fmt: skip
    add(
        "createToken", "POST", "/tokens", access.create_token, "Create a token; its text is returned only once",
        **tag, status=201, request=access.TokenBody, response=access.TokenOut, needs=Scope.ADMIN, for_teams=True,
    )  # fmt: skip
    add(
        "listTokens", "GET", "/tokens", access.list_tokens, "List the team's tokens", **tag,
        query=PageQuery, response=access.TokenPage, problems=("bad_cursor",), headers=("Link",), needs=Scope.ADMIN,
    )  # fmt: skip
    add(
        "revokeToken", "DELETE", "/tokens/{token_id}", access.revoke_token, "Revoke a token", **tag,
        status=204, problems=("not_found",), needs=Scope.ADMIN, for_teams=True,
    )  # fmt: skip
    add(
        "listChanges", "GET", "/audit-events", access.changes, "List the audit log, newest first", **tag,
        query=access.AuditQuery, response=access.AuditPage, problems=("bad_cursor",), headers=("Link",),
        needs=Scope.ADMIN,
    )  # fmt: skip


OPERATIONS = _build()
