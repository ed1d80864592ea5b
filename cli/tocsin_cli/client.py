"""API client of the commands: wraps `tocsin.Client` and converts its errors to exit codes.

Relative times such as "in 3h" are based on the server's Date header, since the clock of this machine may be wrong.

Weakness: a request is repeated only if its connection broke. Scripts that need more retries can check for exit code
6.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime, timedelta
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from tocsin.clock import now
from tocsin.model.access import EXPIRES_HEADER
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, from_problem, note, usage

if TYPE_CHECKING:
    from tocsin.client import RefusedError, UnreachableError
    from tocsin.client.results import Finding, LogLine, StreamItem
    from tocsin.client.wire import Reply

_TIMEOUT_SECONDS = 30.0
_EXAMINATION_SECONDS = 120.0
LOST_SECONDS = 60.0  # for which a watched run may be unreachable
_CLOCK_TOLERANCE = timedelta(seconds=2)


class Client:
    """Client of one server; use it as a context manager."""

    def __init__(
        self,
        server: str | None,
        *,
        timeout: float = _TIMEOUT_SECONDS,
        token: str | None = None,
        profile: str | None = None,
        team: str | None = None,
    ) -> None:
        """`team`: whose data an operator reads. Default: TOCSIN_TEAM; empty: that of the token."""
        # None blocks the import of httpx's own command line, which imports rich and slows down the start by a third.
        sys.modules.setdefault("httpx._main", None)  # type: ignore[arg-type]
        from tocsin.client.synchronous import Client as Api

        try:
            self.api = Api(
                server,
                token=token,
                profile=profile,
                timeout=timeout,
                patience=0.0,
                answered=self._note_headers,
                team=os.environ.get("TOCSIN_TEAM") if team is None else team,
            )
        except ValueError as error:
            detail, _, fix = str(error).partition(": ")
            raise usage(detail, fix or "write --server http://HOST:PORT") from None
        self.url = self.api.server
        self.server_now: datetime | None = None
        self.incomplete: dict[str, str] = {}  # unreachable shards of partial lists, with their errors
        self._expiry_noted = False
        self.more = False  # whether the last list has more items than its limit

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.api.close()

    @property
    def now(self) -> datetime:
        """Time of the server's last response."""
        return self.server_now or now()

    def destination(self) -> str:
        """Return the team and the server that receive changes."""
        return f"team {self.get('/whoami')['namespace']} at {self.url}"

    def link(self, page: str = "") -> str:
        """Return the address of a page of the console, such as `runs/RUN`."""
        return f"{self.url}/ui/{page}"

    def run_id(self, run: str) -> str:
        """Return the full ID of a run, given its short ID; other texts are unchanged. Raises Failure."""
        from tocsin.short_run_ids import parse_short_run_id

        if parse_short_run_id(run) is None:
            return run
        fix = "copy the full ID from `tocsin run list -o wide`"
        try:
            run_ids: list[str] = self.get("/runs/resolve", shortId=run)["runIds"]
        except Failure as failure:
            if failure.exit_code not in (ExitCode.NOT_FOUND, ExitCode.INVALID):
                raise
            raise usage("the server's release does not support short run IDs", fix) from None
        if not run_ids:
            raise Failure(f"run {run} not found", exit_code=ExitCode.NOT_FOUND, code="not_found", fix=fix)
        if len(run_ids) > 1:
            raise usage(f"several runs have the short ID {run}", f"use one of {', '.join(run_ids)}")
        return run_ids[0]

    def get(self, path: str, **params: Any) -> Any:
        """Send a GET and return the decoded body."""
        return self.send("GET", path, params=params).body

    def post(self, path: str, body: object | None = None, *, waits: float = 0.0) -> Any:
        """Send a POST with a new Idempotency-Key and return the decoded body. `waits` extends the timeout."""
        with self._failures():
            return self.api.request("POST", path, body, waits=waits).body

    def put(self, path: str, body: object) -> Any:
        """Send a PUT and return the decoded body."""
        return self.send("PUT", path, body=body).body

    def patch(self, path: str, body: object, *, version: object = None) -> Any:
        """Send a merge patch and return the decoded body. With `version`, the job must still have this version."""
        headers = {"content-type": "application/merge-patch+json"}
        if version is not None:
            headers["if-match"] = f'"{version}"'
        return self.send("PATCH", path, body=body, headers=headers).body

    def delete(self, path: str) -> None:
        """Send a DELETE."""
        self.send("DELETE", path)

    def items(self, path: str, limit: int | None, **params: Any) -> Iterator[dict[str, Any]]:
        """Yield up to `limit` items of a list, page by page."""
        with self._failures():
            for page in self.api.pages(path, limit, **params):
                self.incomplete |= page.get("incomplete") or {}
                self.more = bool(page.get("nextCursor"))
                yield from page["items"]

    def logs(self, run: str, *, attempt: int | None, follow: bool) -> Iterator[LogLine]:
        """Yield the log lines of a run, with `follow` until it ends. Tolerates an outage of LOST_SECONDS."""
        with self._failures():
            yield from self.api.logs(run, attempt=attempt, follow=follow, patience=LOST_SECONDS)

    def stream(self, workflow: str, after: int) -> Iterator[StreamItem]:
        """Yield the items of a workflow's stream until it ends."""
        from tocsin.workflows.errors import CodecError

        try:
            with self._failures():
                yield from self.api.workflow(self.run_id(workflow)).stream(after, patience=LOST_SECONDS)
        except CodecError:
            raise usage("the stream is encrypted", "set TOCSIN_WORKFLOW_CODEC as for the workers") from None

    def findings(self) -> list[Finding]:
        """Return the findings of a current examination by the server."""
        from tocsin.client.errors import StillRunningError

        try:
            with self._failures():
                return self.api.findings(_EXAMINATION_SECONDS)
        except StillRunningError as error:
            fix = "try again, or run `tocsin doctor` without --server on the machine of a node"
            raise Failure(
                str(error), exit_code=ExitCode.UNREACHABLE, code="timeout", where=self.url, fix=fix
            ) from None

    def send(
        self,
        method: str,
        path: str,
        *,
        body: object | None = None,
        params: Mapping[str, Any] | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Reply:
        """Send a request. Raises Failure for every status except 2xx."""
        with self._failures():
            return self.api.request(method, path, body, params=params, headers=headers)

    @contextmanager
    def _failures(self) -> Iterator[None]:
        """Convert the errors of the client to Failures."""
        from tocsin.client.errors import RefusedError, UnreachableError

        try:
            yield
        except RefusedError as error:
            raise self._refused(error) from None
        except UnreachableError as error:
            raise self._unreachable(error) from None

    def _refused(self, error: RefusedError) -> Failure:
        where = error.request + (f" · request {error.request_id}" if error.request_id else "")
        return from_problem(error.status, error.document, where)

    def _unreachable(self, error: UnreachableError) -> Failure:
        if error.code == "not_tocsin":
            message = str(error)
            fix = "check --server or TOCSIN_API_URL"
        else:
            timed_out = error.code == "timeout"
            message = f"{self.url} {'did not respond in time' if timed_out else 'cannot be reached'}"
            # `tocsin dev` has a database of its own, which lacks the jobs of a user's beat.
            has_database = bool(os.environ.get("TOCSIN_DATABASE_URL"))
            start = (
                "the API for your database with `tocsin api`"
                if has_database
                else "a server with `tocsin dev`"
            )
            fix = f"start {start}, or set --server or TOCSIN_API_URL to yours"
            if timed_out and not error.request.startswith("GET "):
                fix = "the server may have made the change, or a part of it; check that, then repeat the command"
            if "WRONG_VERSION_NUMBER" in str(error) or "record layer" in str(error).lower():
                fix = f"the server uses http: write {self.url.replace('https:', 'http:', 1)}"
        where = error.request if error.code == "not_tocsin" else f"{error.request}: {error}"
        return Failure(message, exit_code=ExitCode.UNREACHABLE, code=error.code, where=where, fix=fix)

    def _note_headers(self, headers: Mapping[str, str]) -> None:
        self._note_clock(headers)
        expires_at = headers.get(EXPIRES_HEADER)
        if expires_at and not self._expiry_noted:
            self._expiry_noted = True
            note(f"warning: your token expires at {expires_at}; ask an admin of your team for a new one")

    def _note_clock(self, headers: Mapping[str, str]) -> None:
        from tocsin.client import wire

        server_time = wire.server_time(headers)
        if server_time is None:
            self.server_now = None
            return
        local_time = now()  # preferred if both agree, because the header has only whole seconds
        self.server_now = local_time if abs(local_time - server_time) < _CLOCK_TOLERANCE else server_time


def job_path(job: str) -> str:
    """Return the path of a job, given its ID or name."""
    from tocsin.client.wire import job_path as path

    return path(job)


def run_path(run: str) -> str:
    """Return the path of a run. Raises Failure for an invalid run ID."""
    from tocsin.ids import parse_run_id

    if parse_run_id(run) is None:
        raise usage(f"{run!r} is not a valid run ID", "use an ID from `tocsin run list JOB -o name`")
    return f"/runs/{run}"
