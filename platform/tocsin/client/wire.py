"""Shared parts of both clients: the server's address, the meaning of responses, and retries.

If a connection breaks during a request, the request is repeated immediately once, even with `patience=0`: the
response may have been lost, and the idempotency key makes the repetition safe. Other retries last as long as the
patience: for a server that is unreachable, overloaded, or asks the client to wait.
"""

from __future__ import annotations

import json
import math
import random
import uuid
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from email.utils import parsedate_to_datetime
from typing import Any
from urllib.parse import quote, urlsplit

import httpx

from tocsin.client import profile
from tocsin.client.errors import RefusedError, StillRunningError, UnreachableError
from tocsin.clock import monotonic
from tocsin.config.variables import read_variable
from tocsin.ids import parse_job_id
from tocsin.model.validation_messages import json_instead

DEFAULT_URL = "http://127.0.0.1:7420"
MERGE_PATCH = "application/merge-patch+json"
NDJSON = "application/x-ndjson"
BATCH = 200  # jobs per request
PAGE = 500  # items per page
POLL = 20.0  # seconds that the server may hold a request
# Arguments of the clients' methods, by the parameters and fields that the API names differently.
ARGUMENTS = {
    "from": "start",
    "to": "end",
    "zone": "time_zone",
    "label": "labels",
    "stamp": "stamps",
    "taskId": "task_id",
    "taskIds": "task_ids",
    "nominalTime": "nominal_time",
    "max": "most",
    "dryRun": "dry_run",
    "dueAt": "to",
    "filter/from": "start",
    "filter/to": "end",
    "filter/stamp": "stamps",
    **{f"filter/{name}": name for name in ("task", "queue", "status")},
}
_LOOPBACK = frozenset({"127.0.0.1", "localhost", "::1"})
_RETRY_STATUSES = frozenset({429, 502, 503, 504})
_FIRST_PAUSE, _LONGEST_PAUSE = 0.1, 5.0  # seconds
# Read timeouts of a stream with a deadline: below the 15 seconds after which the server sends an empty line.
_MIN_READ_TIMEOUT = 0.1
_MAX_READ_TIMEOUT = 10.0
_BROKEN = (httpx.ReadError, httpx.WriteError, httpx.RemoteProtocolError)


@dataclass(frozen=True, slots=True)
class Server:
    """Server address, and how to connect to it."""

    url: str
    headers: dict[str, str]
    proxies: bool  # use proxies of the environment; never for this machine


@dataclass(frozen=True, slots=True)
class Reply:
    """Successful response; `body` is None for 204."""

    status: int
    body: Any
    headers: Mapping[str, str]


def server_of(server: str | None, token: str | None, name: str | None) -> Server:
    """Return the given server, or that of a profile or of the environment.

    The order is: the arguments, a profile selected by name, TOCSIN_API_URL and TOCSIN_TOKEN, the current profile.
    Raises ValueError for an invalid address or token.
    """
    stored_profile = profile.load(name)
    named = name or read_variable("TOCSIN_PROFILE")
    url_setting = None if named else read_variable("TOCSIN_API_URL")
    url = (server or url_setting or (stored_profile.server if stored_profile else DEFAULT_URL)).rstrip("/")
    host = host_of(url)
    token = token or profile.token_for(url, stored_profile, named=bool(named))
    if token and not (token.isascii() and token.isprintable()):  # an error of httpx would show it
        raise ValueError(
            "the token contains a line break or another invalid character: use only the token itself"
        )
    headers = {"accept": "application/json"} | ({"authorization": f"Bearer {token}"} if token else {})
    return Server(url, headers, proxies=host not in _LOOPBACK)


def host_of(url: str) -> str:
    """Return the host of a server's address. Raises ValueError for an invalid one."""
    parts = urlsplit(url)
    if parts.scheme not in {"http", "https"} or not parts.hostname or parts.port == 0 or " " in url:
        raise ValueError(f"{url!r} is not a valid server address: write http://HOST:PORT")
    return parts.hostname


def as_list(texts: str | Iterable[str]) -> list[str]:
    """Return a list; a single text becomes a list with one item."""
    return [texts] if isinstance(texts, str) else list(texts)


def pairs(labels: Mapping[str, str] | None) -> list[str]:
    """Return labels in the form of query parameters."""
    return [f"{key}={value}" for key, value in (labels or {}).items()]


def instant(day: date | None) -> datetime | None:
    """Return the start of a day in UTC; a time stays as it is. Raises TypeError like `time_text`."""
    _check_time(day)
    if day is None or isinstance(day, datetime):
        return day
    return datetime(day.year, day.month, day.day, tzinfo=UTC)


def time_text(time: date | None) -> str | None:
    """Return a time in the form of the API. Raises TypeError for a text or a number."""
    _check_time(time)
    return time.isoformat() if time else None


def _check_time(time: object) -> None:
    if time and isinstance(time, str | int | float | timedelta):
        raise TypeError(f"{time!r} is not a time; pass a datetime with a time zone")


def run_body(nominal_time: date | None, *, again: bool) -> dict[str, Any]:
    """Return the request for a manual run, without the fields that an older server would refuse."""
    fields = {"nominalTime": time_text(nominal_time), "again": again}
    return {name: value for name, value in fields.items() if value}


def time_range(start: date | None, end: date | None) -> dict[str, Any]:
    """Return a range of times in the form of query parameters."""
    return {"from": time_text(start), "to": time_text(end)}


def server_time(headers: Mapping[str, str]) -> datetime | None:
    """Return the time of a response's Date header; None if it is missing or invalid."""
    try:
        return parsedate_to_datetime(headers["date"]).astimezone(UTC)
    except KeyError, ValueError:
        return None


class StreamTimer:
    """Time limits of a stream that reconnects: `patience` for an unreachable server, `timeout` for the next item."""

    def __init__(self, patience: float, timeout: float | None) -> None:
        self._patience = patience
        self._has_timed_out = False
        self._timeout, self._end = deadline(timeout)
        self.connected_at = self._reached_at = monotonic()

    def restart(self) -> None:
        """Begin to wait for the next item."""
        _, self._end = deadline(self._timeout)

    @contextmanager
    def connection(self, silent: float) -> Iterator[float]:
        """Yield the read timeout of a connection, and suppress the errors after which another one may follow.

        Raises StillRunningError if the timeout was over before this connection.
        """
        if self._has_timed_out:
            raise StillRunningError(f"the stream had no item for {self._timeout:g} s")
        self.connected_at = monotonic()
        if self._end is not None:
            silent = min(_MAX_READ_TIMEOUT, max(_MIN_READ_TIMEOUT, self._end - self.connected_at))
        try:
            yield silent
            self._reached_at = monotonic()  # also if the server had no events
        except (UnreachableError, RefusedError) as error:
            is_over = monotonic() - self._reached_at > self._patience
            raise_if_final(error, is_over or not poll_seconds(self._end))
        self._has_timed_out = not poll_seconds(self._end)


def raise_if_final(error: RefusedError | UnreachableError, over: bool) -> None:
    """Raise an error that ends a stream: a refusal, or an unreachable server after the patience is `over`."""
    if over or (isinstance(error, RefusedError) and error.status < 500 and error.status not in {408, 429}):
        raise error


def request_headers(method: str, body: object, given: Mapping[str, str]) -> dict[str, str]:
    """Return the headers of a request. Raises ValueError for an invalid one, which httpx reports as an outage."""
    for name, value in given.items():
        if isinstance(value, str) and not (
            value.isascii() and value.isprintable() and value == value.strip()
        ):
            raise ValueError(
                f"the header {name} is not valid: use printable ASCII without spaces at its ends"
            )
    headers = {} if body is None else {"content-type": "application/json"}
    if method in {"POST", "PATCH"}:
        headers["idempotency-key"] = str(uuid.uuid4())
    return headers | {name.lower(): value for name, value in given.items()}


def encode(body: object) -> bytes:
    """Return a body as it is sent. httpx before 0.28 would write a longer one, and would allow NaN."""
    try:
        return json.dumps(body, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()
    except ValueError as error:
        if str(error).startswith("Out of range") and (problem := find_non_json(body)):
            raise ValueError(problem) from error
        raise


def check_json(bodies: Iterable[object]) -> None:
    """Raise ValueError if a body cannot be sent as JSON."""
    for index, body in enumerate(bodies):
        try:
            encode(body)
        except (TypeError, ValueError) as error:
            problem = find_non_json(body) if isinstance(error, TypeError) else None
            raise ValueError(
                f"item {index} is not valid JSON, so nothing was sent: {problem or error}"
            ) from error


def find_non_json(value: object, path: str = "") -> str | None:
    """Return the place and the type of the first value that JSON cannot represent; None if there is none."""
    if isinstance(value, float) and not math.isfinite(value):
        return f"{path or 'the value'} is {value}, which JSON cannot represent: pass None or a text"
    if value is None or isinstance(value, str | int | float):
        return None
    if isinstance(value, dict | list | tuple):
        items = value.items() if isinstance(value, dict) else enumerate(value)
        problems = (find_non_json(item, f"{path}[{key!r}]" if path else str(key)) for key, item in items)
        return next(filter(None, problems), None)
    return f"{path or 'the value'} is a {type(value).__name__}, which JSON cannot represent: {json_instead(value)}"


def deadline(timeout: float | timedelta | None) -> tuple[float | None, float | None]:
    """Return the seconds of a timeout, and the monotonic time at which it ends."""
    if isinstance(timeout, str):
        raise TypeError(f"the timeout {timeout!r} is a text; pass a number of seconds or a timedelta")
    seconds = timeout.total_seconds() if isinstance(timeout, timedelta) else timeout
    return seconds, None if seconds is None else monotonic() + seconds


def poll_seconds(end: float | None) -> float:
    """Return the seconds for which the server may hold a request, if the wait ends at this monotonic time."""
    return POLL if end is None else min(POLL, max(0.0, end - monotonic()))


def is_temporary(error: RefusedError) -> bool:
    """Return whether the same request may succeed later."""
    return error.status in _RETRY_STATUSES or error.code == "key_in_flight"


def without_empty(params: Mapping[str, Any]) -> dict[str, Any]:
    """Return the query parameters that have a value."""
    booleans = {True: "true", False: "false"}
    return {
        name: booleans[value] if isinstance(value, bool) else value
        for name, value in params.items()
        if value is not None and value != [] and value != ""
    }


def job_path(job: str) -> str:
    """Return the path of a job, given its ID or name. Raises TypeError for anything else."""
    if not isinstance(job, str):
        raise TypeError(f"pass the name or the ID of a job, not a {type(job).__name__} object")
    if parse_job_id(job):
        return f"/jobs/{job}"
    # Servers read %2F as a slash, which would change the path. Names of jobs contain no slash.
    name = quote(job.removeprefix("name:"), safe="").replace("%2F", "%252F")
    return f"/jobs/name:{name}"


def workflow_path(workflow: str) -> str:
    """Return the path of a workflow, given its ID or the ID of a run."""
    return f"/workflows/{quote(workflow, safe='')}"


def reply_of(response: httpx.Response, request: str) -> Reply:
    """Return the response. Raises RefusedError, and UnreachableError if the server is not a tocsin API."""
    try:
        body = response.json() if response.content else None
    except ValueError:
        body = None
    if response.has_redirect_location and not isinstance(body, dict):
        target = response.url.join(response.headers["location"])
        address = f"{target.scheme}://{target.netloc.decode('ascii')}"
        body = {
            "detail": f"the server redirects to {address}",
            "fix": f"use {address} as the server address (--server, TOCSIN_API_URL)",
        }
    is_problem = isinstance(body, dict) and "code" in body
    if not response.is_success and (is_problem or response.status_code not in {404, 405}):
        raise RefusedError(
            response.status_code, body if isinstance(body, dict) else {}, request, response.headers
        )
    if not response.is_success or (body is None and response.status_code != 204):
        content = "not JSON" if response.is_success else "not a problem document"
        raise UnreachableError(
            f"the response is {content}: the server is not a tocsin API", code="not_tocsin", request=request
        )
    return Reply(response.status_code, body, response.headers)


def text_of(error: httpx.HTTPError) -> str:
    """Return the text of an error. With asyncio, timeouts and lost connections have none."""
    if isinstance(error, httpx.ConnectTimeout):
        return str(error) or "the server did not accept the connection within the timeout"
    if isinstance(error, httpx.TimeoutException):
        return str(error) or "the server did not respond within the timeout"
    return str(error) or "the connection to the server was lost"


class Patience:
    """Retry policy of one request, for at most `seconds` in total."""

    def __init__(self, seconds: float) -> None:
        self._end = monotonic() + seconds
        self._pause = _FIRST_PAUSE
        self._resumed = False

    def after(self, error: httpx.HTTPError, request: str) -> float:
        """Return the seconds to wait before a retry. Raises UnreachableError if no time is left."""
        if isinstance(error, _BROKEN) and not self._resumed:
            self._resumed = True
            return 0.0
        pause = self._next(0.0)
        if pause is None:
            slow = isinstance(error, httpx.TimeoutException) and not isinstance(error, httpx.ConnectTimeout)
            raise UnreachableError(
                text_of(error), code="timeout" if slow else "unreachable", request=request
            ) from error
        return pause

    def after_refusal(self, error: RefusedError) -> float:
        """Return the seconds to wait before a retry. Raises the error if a retry cannot help or no time is left."""
        pause = None
        if is_temporary(error):
            text = error.headers.get("retry-after", "")
            pause = self._next(float(text) if text.isdecimal() else 0.0)
        if pause is None:
            raise error
        return pause

    def _next(self, least: float) -> float | None:
        pause = least + self._pause * random.uniform(0.5, 1.0)
        self._pause = min(2 * self._pause, _LONGEST_PAUSE)
        return pause if monotonic() + pause < self._end else None


def delayed_filter(
    task: str | None,
    queue: str | None,
    stamps: Mapping[str, object] | None,
    status: str | None,
    start: datetime | None,
    end: datetime | None,
) -> dict[str, Any]:
    """Return the filters of delayed tasks that are set, as the API names them."""
    filters = {
        "task": task,
        "queue": queue,
        "stamp": [f"{name}={value}" for name, value in stamps.items()] if stamps else None,
        "status": status,
        **time_range(start, end),
    }
    return {name: value for name, value in filters.items() if value is not None}


def with_time_texts(job: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a job or a patch with texts instead of the dates and times in its schedule."""

    def convert(value: Any) -> Any:
        if isinstance(value, Mapping):
            return {name: convert(item) for name, item in value.items()}
        if isinstance(value, list | tuple):
            return [convert(item) for item in value]
        return value.isoformat() if isinstance(value, date) else value

    return {**job, "schedule": convert(job["schedule"])} if "schedule" in job else job
