"""Client for asyncio. `synchronous.py` is generated from this file, so the docstrings apply to both."""

from __future__ import annotations

import asyncio
import copy
import json
import uuid
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from datetime import date, datetime, timedelta
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self, TypeVar, Unpack, overload
from urllib.parse import quote, unquote

import httpx

from tocsin.client import batches, outbox, payloads, substitute, wire
from tocsin.client.asynchronous_runs import AsyncRun as AsyncRun
from tocsin.client.asynchronous_runs import AsyncWorkflowRun as AsyncWorkflowRun
from tocsin.client.connections import AsyncPool
from tocsin.client.errors import RefusedError, StillRunningError, UnreachableError, use_python_names
from tocsin.client.results import (
    Applied,
    Backfill,
    Breach,
    Calendar,
    Changed,
    Event,
    Explanation,
    Finding,
    Job,
    ListedWorkflow,
    LogLine,
    RunSummary,
    ServiceLevel,
    Span,
    Why,
)
from tocsin.client.start_options import IfEnded, IfRunning, Message, NamedStartOptions, StartOptions, Tier
from tocsin.client.wire import Reply, job_path, workflow_path
from tocsin.clock import monotonic, now
from tocsin.model.delayed_task import DelayedChange, DelayedGroup, DelayedTask
from tocsin.model.status import LIVE

if TYPE_CHECKING:
    from tocsin.workflows.definitions import Start, Workflow

R = TypeVar("R", default=Any)  # result type; Any for a workflow given by its name
WaitTimeout = float | timedelta | None
SILENT = 40.0  # seconds without data after which a stream is reconnected
_RECONNECT_PAUSE = 0.5  # seconds
_FINDINGS_AGE = timedelta(seconds=16)  # the server renews its findings on request after 15 seconds


class AsyncClient:
    """Client of one server. Use it as a context manager, or call `close`.

    The default `server` and `token` are those of TOCSIN_API_URL and TOCSIN_TOKEN, otherwise those of `tocsin login`.
    `timeout`: seconds for one response. `patience`: seconds for which a request is retried while the server is
    unreachable or asks the client to wait. `answered` is called with the headers of each response. `team`: the team
    whose jobs and runs an operator reads; it allows no changes.

    Every method raises RefusedError and UnreachableError.
    """

    def __init__(
        self,
        server: str | None = None,
        *,
        token: str | None = None,
        profile: str | None = None,
        timeout: float = 30.0,
        patience: float = 60.0,
        answered: Callable[[Mapping[str, str]], None] | None = None,
        team: str | None = None,
    ) -> None:
        address = wire.server_of(server, token, profile)
        address.headers.update({"tocsin-team": team} if team else {})
        self.server = address.url
        self._patience = patience
        self._timeout = timeout
        self._answered = answered
        self._last_pool = AsyncPool(address, timeout)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the connections."""
        await self._pool().close()

    def _pool(self) -> AsyncPool:
        pool = self._last_pool = self._last_pool.for_caller()
        return pool

    # Any operation of docs/reference/api.md

    async def request(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        params: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
        waits: float = 0.0,
    ) -> Reply:
        """Send one request. A POST or PATCH has an Idempotency-Key, so that a retry has no second effect.

        `waits`: seconds that the server may take in addition to the timeout.
        """
        all_headers = wire.request_headers(method, body, headers or {})
        query = wire.without_empty(params or {}) or None  # an empty query would remove the query of the path
        timeout = self._timeout + waits
        name = f"{method} {self.server}{path}"
        patience = wire.Patience(self._patience)
        while True:
            try:
                if substitute.current:
                    response = await substitute.acall(
                        substitute.current.respond, method, path, body, query or {}
                    )
                else:
                    response = await self._pool().request(
                        method,
                        path,
                        content=None if body is None else wire.encode(body),
                        params=query,
                        headers=all_headers,
                        timeout=timeout,
                        waits=waits > 0,
                    )
                if self._answered:
                    self._answered(response.headers)
                return wire.reply_of(response, name)
            except httpx.HTTPError as error:
                pause = patience.after(error, name)
            except RefusedError as error:
                pause = patience.after_refusal(error)
            except TypeError as error:
                if problem := wire.find_non_json(body):
                    raise TypeError(problem) from error
                raise
            await asyncio.sleep(pause)

    async def pages(
        self, path: str, limit: int | None = None, **params: Any
    ) -> AsyncIterator[dict[str, Any]]:
        """Yield the pages of a list until there are `limit` items."""
        cursor: str | None = None
        while limit is None or limit > 0:
            page_limit = wire.PAGE if limit is None else min(limit, wire.PAGE)
            page = (
                await self.request("GET", path, params={**params, "limit": page_limit, "cursor": cursor})
            ).body
            page["items"] = page["items"][:limit]
            yield page
            cursor = page.get("nextCursor")
            if not cursor or not page["items"]:
                return
            if limit is not None:
                limit -= len(page["items"])

    async def _items(self, path: str, limit: int | None = None, **params: Any) -> AsyncIterator[Any]:
        try:
            async for page in self.pages(path, limit, **params):
                for item in page["items"]:
                    yield item
        except RefusedError as error:
            use_python_names(error, wire.ARGUMENTS)
            raise

    async def stream(
        self, path: str, *, silent: float = SILENT, **params: Any
    ) -> AsyncIterator[dict[str, Any]]:
        """Yield the events of a stream.

        It ends when the connection is closed or `silent` seconds pass without data.
        """
        if substitute.current:
            raise substitute.unsupported(f"GET {path}")
        timeout = httpx.Timeout(self._timeout, read=silent)
        name = f"GET {self.server}{path}"
        try:
            async with self._pool().http.stream(
                "GET",
                path,
                params=wire.without_empty(params),
                headers={"accept": wire.NDJSON},
                timeout=timeout,
            ) as response:
                if not response.is_success:
                    await response.aread()
                    wire.reply_of(response, name)
                rest = b""
                async for chunk in response.aiter_bytes():
                    # `aiter_lines` would also split texts at U+2028, U+2029 and U+0085.
                    *lines, rest = (rest + chunk).split(b"\n")
                    for line in lines:
                        if line.strip():
                            yield json.loads(line)
        except httpx.ReadError, httpx.RemoteProtocolError, httpx.ReadTimeout:
            return
        except httpx.HTTPError as error:
            raise UnreachableError(wire.text_of(error), code="unreachable", request=name) from error

    # Jobs, each given by its name or its ID

    async def job(self, job: str) -> Job:
        """Return a job."""
        return Job.model_validate(await self._call("GET", job_path(job)))

    async def jobs(
        self,
        *,
        name: str | None = None,
        owner: str | None = None,
        labels: Mapping[str, str] | None = None,
        paused: bool | None = None,
        text: str | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[Job]:
        """Yield the team's jobs, newest first. `name` may contain `*`; `text` is searched in the whole definition."""
        filters = {"name": name, "owner": owner, "label": wire.pairs(labels), "paused": paused, "text": text}
        async for item in self._items("/jobs", limit, **filters):
            yield Job.model_validate(item)

    async def create_job(self, document: Mapping[str, Any]) -> Job:
        """Create a job. Raises RefusedError with the code `name_taken` if the name is in use."""
        return Job.model_validate(
            await self._call("POST", "/jobs", payloads.sealed_job(wire.with_time_texts(document)))
        )

    async def create_jobs(self, documents: Iterable[Mapping[str, Any]]) -> list[Job | RefusedError]:
        """Create many jobs, each independent of the others. Returns the job or the error of each, in order."""
        results = await self._create_many(
            "/jobs", "/jobs/bulk", [payloads.sealed_job(wire.with_time_texts(job)) for job in documents]
        )
        return [item if isinstance(item, RefusedError) else Job.model_validate(item) for item in results]

    async def update_job(self, job: str, changes: Mapping[str, Any], *, version: int | None = None) -> Job:
        """Change the given fields (RFC 7396: None removes a field). `version`: only if the job still has it."""
        headers = {"content-type": wire.MERGE_PATCH} | (
            {} if version is None else {"if-match": f'"{version}"'}
        )
        changes = wire.with_time_texts(changes)
        if payloads.has_arguments_to_seal(changes):
            changes = payloads.sealed_patch(changes, await self._call("GET", job_path(job)))
        return Job.model_validate(await self._call("PATCH", job_path(job), changes, headers=headers))

    async def pause_job(self, job: str, reason: str | None = None) -> Job:
        """Stop the schedule, and hold its runs that have not begun. `warnings` names the runs that continue."""
        return Job.model_validate(await self._call("POST", f"{job_path(job)}/pause", {"reason": reason}))

    async def resume_job(self, job: str, reason: str | None = None) -> Job:
        """Start the held runs, and continue the schedule from its next time."""
        return Job.model_validate(await self._call("POST", f"{job_path(job)}/resume", {"reason": reason}))

    async def delete_job(self, job: str, *, cancel_runs: bool = False) -> None:
        """Delete a job, and cancel its scheduled runs that have not begun. `cancel_runs` cancels the others too."""
        await self.request("DELETE", job_path(job), params={"runs": "cancel" if cancel_runs else None})

    async def apply(self, documents: Iterable[Mapping[str, Any]], *, remove: Sequence[str] = ()) -> Applied:
        """Create or update the jobs of these documents, and delete the jobs whose names are in `remove`.

        If a document has no `paused`, that field does not change. Each request contains up to 200 jobs and is applied
        completely or not at all.
        """
        if isinstance(documents, Mapping):
            raise TypeError("apply takes a list of documents: write apply([document])")
        all_documents = list(map(wire.with_time_texts, documents))
        applied = Applied()
        removed_names = wire.as_list(remove)
        for start in range(0, max(len(all_documents), len(removed_names)), wire.BATCH):
            batch = all_documents[start : start + wire.BATCH]
            batch_removed = removed_names[start : start + wire.BATCH]
            names = [document["name"] for document in batch]
            existing = await self._call("POST", "/jobs/lookup", {"names": names}) if names else {"items": []}
            jobs = batches.jobs_to_apply(batch, existing["items"])
            response = await self.request("POST", "/jobs/apply", {"jobs": jobs, "remove": batch_removed})
            applied += Applied.model_validate(response.body)
        return applied

    # Runs

    async def start_run(self, job: str, *, nominal_time: date | None = None, again: bool = False) -> AsyncRun:
        """Run a job now, independent of its schedule.

        A date as `nominal_time` means its first scheduled time. With `again`, that time may have run before.
        """
        body = wire.run_body(nominal_time, again=again)
        return self._run(await self._call("POST", f"{job_path(job)}/runs", body, wire.ARGUMENTS))

    async def execute_job(
        self,
        job: str,
        *,
        nominal_time: date | None = None,
        again: bool = False,
        wait_timeout: WaitTimeout = None,
    ) -> AsyncRun:
        """Run a job now, and return the run when it has ended. Raises StillRunningError after `wait_timeout`."""
        body = wire.run_body(nominal_time, again=again)
        timeout, end = wire.deadline(wait_timeout)
        run = self._run(
            await self._post_and_wait(f"{job_path(job)}/runs", body, wire.poll_seconds(end), wire.ARGUMENTS)
        )
        return run if _has_outcome(run) else await self._wait(run.run_id, timeout, end)

    async def run(self, run_id: str) -> AsyncRun:
        """Return a run with its attempts and its output."""
        return self._run(await self._call("GET", f"/runs/{run_id}"))

    async def why(self, run_id: str) -> Why:
        """Return what a run waits for, and what would let it continue."""
        return Why.model_validate(await self._call("GET", f"/runs/{run_id}/why"))

    async def explain(self, job: str, at: datetime | date | None = None) -> Explanation:
        """Return why a scheduled time of a job ran, ran late or did not run; the default is the last one.

        A time without a time zone is in that of the job. A date means the first scheduled time of that day.
        """
        params = {"at": wire.time_text(at)}
        return Explanation.model_validate(await self._call("GET", f"{job_path(job)}/why", params=params))

    async def start_backfill(
        self,
        job: str,
        start: date,
        end: date | None = None,
        *,
        again: Literal["none", "failed", "all"] = "none",
        most: int = 5,
        dry_run: bool = False,
    ) -> Backfill:
        """Run the scheduled times from `start` to `end` that never ran, and repeat those that `again` names.

        A date is a whole day, and a time without a time zone a local one, in the time zone of the job.
        """
        body = {**wire.time_range(start, end), "again": again, "max": most}
        params = {"dryRun": "true"} if dry_run else None
        return Backfill.model_validate(
            await self._call("POST", f"{job_path(job)}/backfills", body, wire.ARGUMENTS, params=params)
        )

    async def backfill(self, backfill_id: str) -> Backfill:
        """Return the progress of a backfill."""
        return Backfill.model_validate(await self._call("GET", f"/backfills/{backfill_id}"))

    async def backfills(self, job: str | None = None, *, limit: int | None = None) -> AsyncIterator[Backfill]:
        """Yield the backfills of the team or of one job, newest first."""
        async for item in self._items(
            "/backfills", limit, job=job and unquote(job_path(job).removeprefix("/jobs/"))
        ):
            yield Backfill.model_validate(item)

    async def change_backfill(
        self, action: Literal["pause", "resume", "cancel"], backfill_id: str, *, reason: str | None = None
    ) -> Backfill:
        """Pause or resume a backfill, or cancel it with its unfinished runs."""
        body = {} if reason is None else {"reason": reason}
        return Backfill.model_validate(await self._call("POST", f"/backfills/{backfill_id}/{action}", body))

    async def runs(
        self,
        job: str | None = None,
        *,
        status: Sequence[str] = (),
        labels: Mapping[str, str] | None = None,
        start: datetime | None = None,
        end: datetime | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[AsyncRun]:
        """Yield runs with a scheduled time from `start` until before `end`, newest first.

        Without `job`, yield the runs of all jobs with these `labels`; `start` is then one day ago by default.
        """
        params: dict[str, Any] = {"status": ",".join(wire.as_list(status))}
        params |= wire.time_range(start, end)
        if job is None:
            params["label"] = wire.pairs(labels)
        path = f"{job_path(job)}/runs" if job else "/runs"
        async for item in self._items(path, limit, **params):
            yield self._run(item)

    async def run_summary(
        self,
        by: Sequence[str] = ("reason",),
        *,
        status: Sequence[str] = (),
        reason: Sequence[str] = (),
        name: str | None = None,
        owner: str | None = None,
        labels: Mapping[str, str] | None = None,
        start: datetime | None = None,
        end: datetime | None = None,
        unresolved: bool = False,
        time_zone: str | None = None,
    ) -> RunSummary:
        """Count runs by `cause`, `reason`, `job`, `status`, and `hour` or `day` (in `time_zone`, by default UTC).

        `start` is one day ago by default. `unresolved` selects the failed runs of any age that were neither redriven
        nor discarded.
        """
        params = wire.time_range(start, end) | {"unresolved": unresolved, "zone": time_zone}
        params |= {"by": wire.as_list(by), "status": wire.as_list(status), "reason": wire.as_list(reason)}
        params |= {"name": name, "owner": owner, "label": wire.pairs(labels)}
        return RunSummary.model_validate(await self._call("GET", "/runs/summary", params=params))

    async def calendar(self, start: datetime | None = None, end: datetime | None = None) -> Calendar:
        """Return the upcoming and missed times of all jobs by hour, for up to 31 days; default: a day from now."""
        params = wire.time_range(start, end)
        return Calendar.model_validate(await self._call("GET", "/occurrences", params=params))

    async def findings(self, timeout: float = 120.0) -> list[Finding]:
        """Return the current problems of the cluster; only for operators.

        Waits for a new examination if the server's last one is old. Raises StillRunningError after `timeout` seconds.
        """
        end = monotonic() + timeout
        reply = await self.request("GET", "/findings")
        oldest = (wire.server_time(reply.headers) or now()) - _FINDINGS_AGE
        while not (checked_at := reply.body["checkedAt"]) or datetime.fromisoformat(checked_at) < oldest:
            if monotonic() >= end:
                raise StillRunningError(f"the server has not examined the cluster within {timeout:g} s")
            await asyncio.sleep(_RECONNECT_PAUSE)
            reply = await self.request("GET", "/findings")
        return [Finding.model_validate(item) for item in reply.body["items"]]

    async def service_levels(
        self,
        *,
        owner: str | None = None,
        job: str | None = None,
        start: date | None = None,
        end: date | None = None,
    ) -> AsyncIterator[ServiceLevel]:
        """Yield how often jobs kept their service levels, on the UTC days from `start` to `end`."""
        span = wire.time_range(wire.instant(start), wire.instant(end))
        async for item in self._items("/service-levels", owner=owner, job=job, **span):
            yield ServiceLevel.model_validate(item)

    async def breaches(
        self,
        *,
        owner: str | None = None,
        job: str | None = None,
        start: date | None = None,
        end: date | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[Breach]:
        """Yield scheduled times from `start` until before `end` that missed a service level, latest first."""
        span = wire.time_range(wire.instant(start), wire.instant(end))
        async for item in self._items("/breaches", limit, owner=owner, job=job, **span):
            yield Breach.model_validate(item)

    async def events(
        self, *, labels: Mapping[str, str] | None = None, after: str | None = None
    ) -> AsyncIterator[Event]:
        """Yield status changes of the team's runs without end; reconnect if the connection is lost.

        It begins now, or after the event whose `id` is `after`. An event arrives about a second after the change.
        """
        if after is None:  # the start position, even if the connection is lost before the first event
            after = (await self._call("GET", "/events"))["next"]
        last_event_at = monotonic()
        while True:
            try:
                async for event in self.stream("/events/stream", label=wire.pairs(labels), after=after):
                    last_event_at, after = monotonic(), event["id"]
                    yield Event.model_validate(event)
            except (UnreachableError, RefusedError) as error:
                wire.raise_if_final(error, monotonic() - last_event_at > self._patience)
            await asyncio.sleep(_RECONNECT_PAUSE)

    async def change_jobs(
        self,
        action: Literal["pause", "resume", "run", "delete"],
        jobs: Iterable[str],
        reason: str | None = None,
    ) -> Changed:
        """Apply an action to many jobs, each independent of the others."""
        return await self._change("jobs", action, jobs, reason)

    async def change_runs(
        self, action: Literal["cancel", "retry"], runs: Iterable[str], reason: str | None = None
    ) -> Changed:
        """Apply an action to many runs, each independent of the others."""
        return await self._change("runs", action, runs, reason)

    async def _change(self, kind: str, action: str, names: Iterable[str], reason: str | None) -> Changed:
        changed = Changed()
        all_names = wire.as_list(names)
        for start in range(0, len(all_names), wire.BATCH):
            body = {"action": action, kind: all_names[start : start + wire.BATCH], "reason": reason}
            changed += Changed.model_validate(await self._call("POST", f"/{kind}/batch", body))
        return changed

    async def delayed_tasks(
        self,
        *,
        task_id: str | None = None,
        task: str | None = None,
        queue: str | None = None,
        stamps: Mapping[str, object] | None = None,
        status: str | None = None,
        start: datetime | None = None,
        end: datetime | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[DelayedTask]:
        """Yield delayed Celery tasks by due time: the waiting ones, those of a `status`, or all of a `task_id`."""
        filters = wire.delayed_filter(task, queue, stamps, status, start, end)
        async for item in self._items("/delayed-tasks", limit, taskId=task_id, **filters):
            yield DelayedTask.model_validate(item)

    async def delayed_summary(self) -> list[DelayedGroup]:
        """Return the counts of the delayed tasks that are not sent yet, by task name."""
        summary = await self._call("GET", "/delayed-tasks/summary")
        return [DelayedGroup.model_validate(item) for item in summary["items"]]

    async def change_delayed_tasks(
        self,
        action: Literal["cancel", "send", "move", "return"],
        task_ids: Sequence[str] | None = None,
        *,
        to: datetime | timedelta | None = None,
        task: str | None = None,
        queue: str | None = None,
        stamps: Mapping[str, object] | None = None,
        status: str | None = None,
        start: datetime | None = None,
        end: datetime | None = None,
    ) -> DelayedChange:
        """Change the waiting or failed tasks with these IDs, or all that match the filters. `to` is for `move`.

        Raises ValueError unless there are either IDs or filters; `status="waiting"` selects all waiting tasks.
        """
        filters = wire.delayed_filter(task, queue, stamps, status, start, end)
        to = now() + to if isinstance(to, timedelta) else to
        total = DelayedChange(count=0, more=False, unchanged={})
        for selection in batches.delayed_selections(task_ids, filters):
            body = selection | ({"dueAt": wire.time_text(to)} if to else {})
            more = True
            while more:
                result = DelayedChange.model_validate(
                    await self._call("POST", f"/delayed-tasks/{action}", body, wire.ARGUMENTS)
                )
                total.count = total.count + result.count
                more = result.more
                total.unchanged |= result.unchanged
        return total

    async def wait(self, run_id: str, timeout: float | None = None) -> AsyncRun:
        """Return the run when it has ended. Raises StillRunningError after `timeout` seconds."""
        return await self._wait(run_id, *wire.deadline(timeout))

    async def _wait(self, run_id: str, timeout: float | None, end: float | None) -> AsyncRun:
        if substitute.current:
            await substitute.acall(substitute.current.wait, run_id, timeout)
            end = monotonic()
        while True:
            wait_seconds = wire.poll_seconds(end)
            params = {"waitSec": f"{wait_seconds:.3f}"}
            run = self._run(await self._call("GET", f"/runs/{run_id}", params=params, waits=wait_seconds))
            if run.final:
                return run
            if end is not None and monotonic() >= end:
                raise StillRunningError(f"{run_id} is still {run.status} after {timeout:g} s")

    async def logs(
        self, run_id: str, *, attempt: int | None = None, follow: bool = False, patience: float | None = None
    ) -> AsyncIterator[LogLine]:
        """Yield the output lines of a run; with `follow` until it has ended, with reconnects.

        `patience`: seconds for which the server may be unreachable in the meantime; by default that of the client.
        """
        after: str | None = None
        while not follow:
            params = {"attempt": attempt, "after": after}
            page = await self._call("GET", f"/runs/{run_id}/logs", params=params)
            for item in page["items"]:
                after = item["id"]
                yield LogLine.model_validate(item)
            if not page["items"]:
                return
        async for event in self._follow(f"/runs/{run_id}/events", "line", patience, attempt=attempt):
            yield LogLine.model_validate(event)

    async def _follow(
        self, path: str, kind: str, patience: float | None, timeout: float | None = None, **params: Any
    ) -> AsyncIterator[dict[str, Any]]:
        """Yield the events of one kind until the stream has ended; reconnect after the ID of the last one."""
        if substitute.current:
            events = substitute.current.follow(path, wire.without_empty(params), timeout)
            while event := await substitute.acall(next, events, None):
                yield event
            return
        timer = wire.StreamTimer(self._patience if patience is None else patience, timeout)
        while True:
            with timer.connection(SILENT) as silent:
                async for event in self.stream(path, silent=silent, **params):
                    if event["event"] == "end":
                        return
                    if event["event"] == kind:
                        params |= {"after": event["id"], "position": event.get("position")}
                        yield event
                        timer.restart()
            await asyncio.sleep(max(0.0, timer.connected_at + _RECONNECT_PAUSE - monotonic()))

    # Workflows, each given by its ID, which selects its newest run, or by the ID of a run

    # fmt: off
    @overload
    async def start_workflow(
        self, workflow: Workflow[..., R], *args: Any, id: str | None = None, if_running: IfRunning = None,
        if_ended: IfEnded = None, signal: Message | None = None, update: Message | None = None,
        labels: Mapping[str, str] | None = None, owner: str | None = None, tier: Tier = None,
        pool: str | None = None, in_transaction: None = None, **options: Any,
    ) -> AsyncWorkflowRun[R]: ...
    @overload
    async def start_workflow(
        self, workflow: Start[R], *args: Any, in_transaction: None = None, **options: Unpack[StartOptions]
    ) -> AsyncWorkflowRun[R]: ...
    @overload
    async def start_workflow(
        self, workflow: str, *values: Any, in_transaction: None = None, **options: Unpack[NamedStartOptions]
    ) -> AsyncWorkflowRun[Any]: ...
    @overload
    async def start_workflow(
        self, workflow: Workflow[..., R], *args: Any, id: str | None = None, if_running: IfRunning = None,
        if_ended: IfEnded = None, signal: Message | None = None, update: Message | None = None,
        labels: Mapping[str, str] | None = None, owner: str | None = None, tier: Tier = None,
        pool: str | None = None, in_transaction: object, **options: Any,
    ) -> None: ...
    @overload
    async def start_workflow(
        self, workflow: Start[R] | str, *values: Any, in_transaction: object, **options: Unpack[NamedStartOptions]
    ) -> None: ...
    async def start_workflow(
        self, workflow: Any, *args: Any, id: Any = None, if_running: Any = None, if_ended: Any = None,
        signal: Any = None, update: Any = None, labels: Any = None, owner: Any = None, tier: Any = None,
        pool: Any = None, in_transaction: object = None, **options: Any,
    ) -> Any:
        """Start a workflow, given by its object, by `pay.with_args(…)` or by `module.function`.

        `signal` and `update` are sent together with the start: `signal=("decide", "yes")`. With `if_running="use"`
        the running workflow receives them. Other keywords are arguments of the function if `workflow` is the object,
        and fields of POST /workflows if it is a name. `kwargs` contains arguments that have the name of an option.
        `timeout="2h"` limits the whole workflow, and `retry_policy={"maxAttempts": 3}` restarts it after a failure.
        Options replace those of `@workflow(…)` and `with_options(…)`; `concurrency=None` removes the limit.
        `delay="10m"` postpones the start. `context={"tenant": "7"}` reaches the workflow, its activities and
        children; the current OpenTelemetry span is added to it.

        With `in_transaction=connection` it starts only if that transaction of the application commits. This needs
        an `id` and returns None; see docs/guides/transactions.md.
        """
        options |= {"id": id, "if_running": if_running, "if_ended": if_ended, "signal": signal}
        options |= {"update": update, "labels": labels, "owner": owner, "tier": tier, "pool": pool}
        if isinstance(in_transaction, int | str):  # not a connection, but an argument of the workflow
            options["in_transaction"], in_transaction = in_transaction, None
        definition, body = payloads.start_request(workflow, args, options)
        if in_transaction is not None:
            await outbox.enqueue(in_transaction, body, self._outbox_sender())
            return None
        response = await self._call("POST", "/workflows", body, payloads.start_names(options))
        return self._workflow_run(response, definition)
    # fmt: on

    def _outbox_sender(self, retention: timedelta = timedelta(0)) -> outbox.Sender:
        authorization = self._pool().http.headers.get("authorization", "")
        client = copy.copy(self)  # shares the connections
        client._patience, client._timeout = 0.0, min(self._timeout, outbox.REQUEST_TIMEOUT)
        return outbox.Sender(client.request, self.server, authorization, retention)

    # fmt: off
    @overload
    async def execute_workflow(
        self, workflow: Workflow[..., R], *args: Any, id: str | None = None, if_running: IfRunning = None,
        if_ended: IfEnded = None, signal: Message | None = None, update: Message | None = None,
        labels: Mapping[str, str] | None = None, owner: str | None = None, tier: Tier = None,
        pool: str | None = None, wait_timeout: WaitTimeout = None, **options: Any,
    ) -> R: ...
    @overload
    async def execute_workflow(
        self, workflow: Start[R], *args: Any, wait_timeout: WaitTimeout = None, **options: Unpack[StartOptions]
    ) -> R: ...
    @overload
    async def execute_workflow(
        self, workflow: str, *values: Any, wait_timeout: WaitTimeout = None, **options: Unpack[NamedStartOptions]
    ) -> Any: ...
    # fmt: on
    async def execute_workflow(
        self, workflow: Any, *args: Any, wait_timeout: WaitTimeout = None, **options: Any
    ) -> Any:
        """Start a workflow and return its result, in one request if it ends soon. Raises WorkflowFailedError.

        The arguments are those of `start_workflow`, so `timeout` limits the workflow. After `wait_timeout`,
        StillRunningError is raised and the workflow continues.
        """
        definition, body = payloads.start_request(workflow, args, options, wait_timeout)
        timeout, end = wire.deadline(wait_timeout)
        response = await self._post_and_wait(
            "/workflows", body, wire.poll_seconds(end), payloads.start_names(options)
        )
        run = self._workflow_run(response, definition)
        ended = run if _has_outcome(run) else await self._wait(run.run_id, timeout, end)
        return payloads.outcome_of(run._workflow, ended)

    async def start_workflows(
        self,
        starts: Iterable[Start[R] | Mapping[str, Any]],
        *,
        if_running: IfRunning = None,
        if_ended: IfEnded = None,
        tier: Tier = None,
        **options: Any,
    ) -> list[AsyncWorkflowRun[R] | RefusedError]:
        """Start many workflows, each independent of the others. Returns the run or the error of each, in order.

        A start is `pay.with_args(7)`, or the arguments of `start_workflow` by name:
        `{"workflow": pay, "args": [7], "id": "order-7"}`. `options` are the defaults of all starts.
        """
        options |= {"if_running": if_running, "if_ended": if_ended, "tier": tier}
        requests = batches.start_requests(starts, options)
        bodies = [body for _, body in requests]
        results = await self._create_many("/workflows", "/workflows/batch", bodies)
        for error in (item for item in results if isinstance(item, RefusedError)):
            use_python_names(error, payloads.start_names(options))
        return [
            item if isinstance(item, RefusedError) else self._workflow_run(item, definition)
            for item, (definition, _) in zip(results, requests, strict=True)
        ]

    async def workflow(
        self, workflow_id: str, workflow: Workflow[..., R] | None = None, *, wait_timeout: float = 0
    ) -> AsyncWorkflowRun[R]:
        """Return a workflow by its ID or the ID of a run. With the workflow's object its result is typed.

        `wait_timeout`: seconds to wait for one that does not exist yet, as after a start in a transaction.
        """
        end = monotonic() + wait_timeout
        while True:
            try:
                return self._workflow_run(await self._call("GET", workflow_path(workflow_id)), workflow)
            except RefusedError as error:
                if error.code != "not_found" or monotonic() >= end or substitute.current:
                    raise
            await asyncio.sleep(_RECONNECT_PAUSE / 5)

    async def workflows(
        self,
        workflow: Workflow[..., Any] | str | None = None,
        *,
        status: Sequence[str] = (),
        labels: Mapping[str, str] | None = None,
        search: str | None = None,
        parent: str | None = None,
        stuck: bool = False,
        start: datetime | None = None,
        end: datetime | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[ListedWorkflow]:
        """Yield the workflows that match all filters, newest first, with children.

        `workflow` is a function or its name, and `search` a part of the ID. The status `running` selects all live
        workflows, also those that wait. `start` and `end` limit the time of their start.
        """
        statuses = [*wire.as_list(status), *(sorted(LIVE) if "running" in wire.as_list(status) else ())]
        params: dict[str, Any] = {"status": ",".join(dict.fromkeys(statuses)), "label": wire.pairs(labels)}
        name = workflow if workflow is None or isinstance(workflow, str) else workflow.name
        params |= {"workflow": name, "search": search, "parent": parent}
        params |= {"stuck": "true" if stuck else None} | wire.time_range(start, end)
        async for item in self._items("/workflows", limit, **params):
            yield ListedWorkflow.model_validate(item)

    async def workflow_timeline(
        self,
        workflow_id: str,
        *,
        status: Literal["running", "succeeded", "failed"] | None = None,
        start: datetime | None = None,
        end: datetime | None = None,
    ) -> AsyncIterator[Span]:
        """Yield the activities, child workflows and timers that were active from `start` to `end`, oldest first."""
        params = wire.time_range(start, end) | {"status": status}
        while True:
            page = await self._call("GET", f"{workflow_path(workflow_id)}/timeline", params=params)
            for item in page["items"]:
                yield Span.model_validate(item)
            if page["next"] is None:
                return
            params["after"] = page["next"]

    async def signal_workflow(
        self, workflow_id: str = "", name: str = "", /, *args: Any, **kwargs: Any
    ) -> AsyncRun:
        """Send a signal to a workflow. Its arguments may have any name, also `name` and `workflow_id`.

        Warns if the workflow has no function for the signal yet.
        """
        try:  # both can be given as keywords too
            workflow_id, name = workflow_id or kwargs.pop("workflow_id"), name or kwargs.pop("name")
        except KeyError as error:
            raise TypeError(f"signal_workflow() needs the argument {error}") from None
        body = payloads.message(name, args, kwargs)
        response = await self._call("POST", f"{workflow_path(workflow_id)}/signal", body)
        payloads.pass_on_warnings(response)
        return self._run(response)

    async def ask_workflow(
        self,
        workflow_id: str,
        name: str,
        *args: Any,
        how: Literal["query", "update"] = "query",
        kwargs: Mapping[str, Any] | None = None,
        id: str | None = None,
        timeout: float = wire.POLL,
    ) -> Any:
        """Send a query or an update and return its result.

        A workflow executes only the first update with an `id`; later ones return its result. Raises
        StillRunningError if there is none within `timeout` seconds, and RefusedError with the code `workflow_error`
        for an exception of the workflow's function.
        """
        body = payloads.message(name, args, kwargs or {}) | ({"id": id} if id and how == "update" else {})
        end = monotonic() + timeout
        accepted = await self._post_and_wait(
            f"{workflow_path(workflow_id)}/{how}", body, wire.poll_seconds(end)
        )
        result = await self._answer(
            accepted["runId"], accepted["answerId"], timeout, end, accepted.get("answer")
        )
        return payloads.answer_of(name, result)

    async def _answer(
        self, run_id: str, answer_id: str, timeout: float, end: float, answer: Any = None
    ) -> Any:
        """Return the result of a query or an update; `answer` is the state that was received with the request."""
        path = f"/workflows/{run_id}/answers/{quote(answer_id, safe='')}"
        if substitute.current:
            await substitute.acall(substitute.current.wait, run_id, timeout, answer_id)
            end = monotonic()
        while not (answer and answer["come"]):
            seconds = wire.poll_seconds(end)
            answer = await self._call("GET", path, params={"waitSec": f"{seconds:.3f}"}, waits=seconds)
            if not answer["come"] and monotonic() >= end:
                raise StillRunningError(
                    f"workflow {run_id} did not respond within {timeout:g} s, and may still do so: wait for the "
                    f"outcome with answer(id={answer_id!r})",
                    answer_id=answer_id,
                )
        if answer["error"]:
            raise RefusedError(200, {"code": "workflow_error", "detail": str(answer["error"])}, path, {})
        return answer["result"]

    async def _post_and_wait(
        self, path: str, body: object, seconds: float, names: Mapping[str, str] | None = None
    ) -> Any:
        """Send a POST whose response waits for the outcome."""
        return await self._call(
            "POST", path, body, names, params={"waitSec": f"{seconds:.3f}"}, waits=seconds
        )

    async def _create_many(self, path: str, batch_path: str, bodies: Sequence[object]) -> list[Any]:
        """Return the response or the RefusedError for each body, as a POST to `path` would."""
        wire.check_json(bodies)  # before the first request, so that an exception never hides what was written
        results: list[Any] = []
        size = wire.BATCH
        while batch := bodies[len(results) : len(results) + size]:
            try:
                results += (
                    await self._create_batch(batch_path, batch)
                    if size > 1
                    else [await self._call("POST", path, batch[0])]
                )
            except RefusedError as error:
                if size == 1:
                    results.append(error)
                elif error.status == 413:
                    size = (len(batch) + 1) // 2
                elif error.status in (400, 404, 422):  # invalid JSON, or the test environment
                    size = 1
                else:
                    results += [error] * len(batch)
        return results

    async def _create_batch(self, path: str, bodies: Sequence[object]) -> list[Any]:
        """Send a batch, and repeat it with the same key while the server asks to retry some of its items."""
        name = f"POST {self.server}{path}"
        patience = wire.Patience(self._patience)
        headers = {"idempotency-key": str(uuid.uuid4())}
        results: list[Any] = []
        while True:
            try:
                reply = await self.request("POST", path, {"items": bodies}, headers=headers)
                results = batches.results_of(reply, name)
                temporary = [
                    item for item in results if isinstance(item, RefusedError) and wire.is_temporary(item)
                ]
                if not temporary:
                    return results
                pause = patience.after_refusal(temporary[0])
            except RefusedError:
                if not results:
                    raise
                return results
            await asyncio.sleep(pause)

    async def _call(
        self, method: str, path: str, body: object = None, names: Mapping[str, str] | None = None, **more: Any
    ) -> Any:
        """Send the request of a method. `names`: its arguments, if the body is made of them and is no document."""
        try:
            return (await self.request(method, path, body, **more)).body
        except RefusedError as error:
            use_python_names(error, names or wire.ARGUMENTS, of_body=names is not None)
            raise

    def _run(self, body: Mapping[str, Any]) -> AsyncRun:
        run = AsyncRun.model_validate(payloads.opened(body))
        run._client = self
        return run

    def _workflow_run(self, body: Mapping[str, Any], workflow: object) -> AsyncWorkflowRun[Any]:
        payloads.pass_on_warnings(body)
        run: AsyncWorkflowRun[Any] = AsyncWorkflowRun.model_validate(payloads.opened(body))
        run._client, run._workflow = self, None if isinstance(workflow, str) else workflow
        return run


def _has_outcome(run: AsyncRun) -> bool:
    """Return whether a run has ended and has its output, which a server that did not wait leaves out."""
    return run.final and "output" in run.model_fields_set
