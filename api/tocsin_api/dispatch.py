"""Request handling: read, decode, validate, call the handler in a thread, send the response.

The event loop only transfers bytes. Everything else runs in at most THREADS threads, and at most WAITING more
requests wait for a thread; further requests are rejected immediately (503 `overloaded`). Every error becomes a
problem document, and unexpected errors are logged with the request's ID. Each call of a handler has a budget
of steps for evaluating schedules.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, MutableMapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import anyio
from anyio import CapacityLimiter, to_thread
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response, StreamingResponse

from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.errors import NotFoundError, ShardUnavailableError
from tocsin.model.access import Principal, Role, Scope
from tocsin.model.job import JobDocument
from tocsin.model.problems import parse
from tocsin.schedules.budget import MAX_STEPS, step_budget
from tocsin_api.auth import tokens
from tocsin_api.http import json_body
from tocsin_api.http.long_poll import Waiters
from tocsin_api.http.operation import PATCH, Operation
from tocsin_api.http.query import NoQuery, WaitQuery, parse_query
from tocsin_api.http.request import Call, idempotency_key
from tocsin_api.http.responses import ApiError, ApiResponse, UnknownKeyError, problem_of, respond
from tocsin_api.http.streams import EVENTS
from tocsin_api.routes.quotas import REQUESTS

THREADS = 16
WAITING = 256
POLL_SECONDS = 0.5
STREAM_SECONDS = 0.25  # polling interval of streams
KEEPALIVE_SECONDS = 15.0  # after which an idle stream sends an empty line, so that no proxy closes it
# Caller of requests that are not authenticated yet. Its name is part of stored idempotency keys.
ANONYMOUS = Principal(name="nobody", namespace="default", role=Role.VIEWER)
SLASH = "%2F"  # slash within a path parameter, such as a child workflow's ID; decoded only after routing
LIMITS = "tocsin.limits"  # key of the request's scope that holds extra response headers
_ACCESS_CODES = frozenset({"unauthenticated", "forbidden"})
_PREFIX = re.compile(r"(/[\w.~-]+)+", re.ASCII)
# Fields of responses that are not part of a job document; clients may send them back.
_RESPONSE_FIELDS = frozenset({"warnings", "lastRun", "namespace"})
_active_requests: Counter[str] = Counter()  # by Authorization header; used only by the event loop
Endpoint = Callable[[Request], Awaitable[Response]]


@dataclass(frozen=True, slots=True)
class Resources:
    """Threads and waiters that all requests of an API process share."""

    limiter: CapacityLimiter  # threads
    wakeups: CapacityLimiter  # threads for requests after a wait, since many may wake at the same time
    probes: CapacityLimiter  # threads for `/readyz`, so that a load balancer does not remove busy processes
    waiters: Waiters


def create_resources(settings: Settings) -> Resources:
    """Return the resources of an API process."""
    return Resources(
        CapacityLimiter(THREADS),
        CapacityLimiter(THREADS // 2),
        CapacityLimiter(THREADS),
        Waiters(settings.shards),
    )


def endpoint(settings: Settings, operations: Mapping[str, Operation], resources: Resources) -> Endpoint:
    """Return the endpoint of a path; `operations` maps methods to operations."""

    async def serve(request: Request) -> Response:
        method = "GET" if request.method == "HEAD" else request.method
        try:
            if operations[method].streams:
                return await _stream(settings, operations[method], request, resources)
            response = await _serve(settings, operations[method], request, resources)
        except ClientDisconnect:
            raise
        except Exception as error:
            response = problem_of(error, request)
        return respond(_with_prefix(response, request.headers.get("x-forwarded-prefix", "")))

    return serve


def _with_prefix(response: ApiResponse, prefix: str) -> ApiResponse:
    """Add the path prefix that a gateway removed from the request to the links in the response headers."""
    prefix = prefix.rstrip("/")
    if not _PREFIX.fullmatch(prefix):
        return response
    headers = dict(response.headers)
    if "location" in headers:
        headers["location"] = prefix + headers["location"]
    if "link" in headers:
        headers["link"] = headers["link"].replace("</", f"<{prefix}/", 1)
    return replace(response, headers=headers)


def _call_of(settings: Settings, request: Request, operation: Operation) -> Call:
    """Return the request as a call, not yet authenticated. Raises NotFoundError."""
    path = {name: str(value).replace(SLASH, "/") for name, value in request.path_params.items()}
    if any("\x00" in value for value in path.values()):
        raise NotFoundError("names cannot contain the character U+0000")  # PostgreSQL cannot store it
    return Call(
        settings=settings,
        principal=ANONYMOUS,
        operation=operation.name if operation.changes else "",
        request_id=request.scope.get("tocsin.request_id", "unknown"),
        path=path,
        query=None,
        body=None,
        headers=request.headers,
        key=None,
        url_path=request.scope["path"].removeprefix("/v1"),
        version_path="/v1" if request.scope["path"].startswith("/v1/") else "",
        url_query=tuple(request.query_params.multi_items()),
    )


def _authorize(call: Call, operation: Operation, scope: MutableMapping[str, Any]) -> Call:
    """Return the call with its caller. Raises ApiError `unauthenticated`, `forbidden`, `too_many_requests`."""
    if operation.scope is Scope.PUBLIC:
        return call
    principal = tokens.principal_of(call.settings, call.headers)
    tokens.check(principal, operation.scope, operation.summary, call.settings.operators)
    if team := call.headers.get("tocsin-team"):
        changes = operation.changes and not operation.for_teams
        principal = tokens.of_team(principal, team, operation.summary, changes=changes)
    if LIMITS not in scope:  # count a waiting request only once
        scope[LIMITS] = tokens.expiry(principal)
        writes = operation.scope is not Scope.READ
        scope[LIMITS] |= REQUESTS.take(call.settings.policy, principal.namespace, writes)
    return replace(call, principal=principal)


async def _stream(
    settings: Settings, operation: Operation, request: Request, resources: Resources
) -> Response:
    """Send the existing data, then new data as it arrives, until the response is final or the client disconnects."""
    call = _call_of(settings, request, operation)
    credentials = request.headers.get("authorization", "")

    def poll(position: str) -> ApiResponse:
        authorized = _authorize(call, operation, request.scope)  # each time: the token may have been revoked
        return operation.handler(replace(_decode(authorized, operation, b"", ""), position=position))

    first = await _in_thread(lambda: poll(""), resources.limiter, credentials)

    async def chunks() -> AsyncIterator[bytes]:
        response, last_sent = first, monotonic()
        while True:
            if response.body:
                last_sent = monotonic()
                yield response.body
            elif monotonic() - last_sent > KEEPALIVE_SECONDS:
                last_sent = monotonic()
                yield b": \n\n" if response.media_type == EVENTS else b"\n"
            if response.final or resources.waiters.closed:
                return
            await anyio.sleep(STREAM_SECONDS)
            try:
                response = await _in_thread(partial(poll, response.position), resources.limiter, credentials)
            except (ApiError, ShardUnavailableError) as error:
                if error.code in _ACCESS_CODES:
                    return  # the client reconnects and receives the error
                response = replace(response, body=b"")  # overloaded or unavailable: retry with the next poll

    if first.status == 204:
        return respond(first)
    if request.method == "HEAD":
        return Response(media_type=first.media_type)
    return StreamingResponse(chunks(), media_type=first.media_type, headers={"cache-control": "no-store"})


async def _serve(
    settings: Settings, operation: Operation, request: Request, resources: Resources
) -> ApiResponse:
    raw = await _body(request, settings.body_limit)
    call = _call_of(settings, request, operation)
    media_type = request.headers.get("content-type", "")
    credentials = request.headers.get("authorization", "")

    def handle() -> ApiResponse:
        return operation.handler(
            _decode(_authorize(call, operation, request.scope), operation, raw, media_type)
        )

    limiter = resources.probes if operation.name == "ready" else resources.limiter
    response = await _in_thread(handle, limiter, credentials)
    if operation.waits and not response.final:
        query = parse_query(operation.query or WaitQuery, call.url_query)
        response = await _wait(handle, response, query.wait_sec, resources, credentials)
    return response


async def _wait(
    handle: Callable[[], ApiResponse],
    response: ApiResponse,
    seconds: float,
    resources: Resources,
    credentials: str,
) -> ApiResponse:
    """Call the handler again until its response is final or the time is up; no thread is blocked in between."""
    end, woken = monotonic() + seconds, False
    while not response.final and not resources.waiters.closed and (remaining := end - monotonic()) > 0:
        # A run that woke its waiter and is still not final is being moved to another shard.
        if response.awaited is None or woken:
            await anyio.sleep(min(POLL_SECONDS, remaining))
            woken = False
        else:
            woken = await resources.waiters.wait(response.awaited, remaining)
        async with resources.wakeups:
            response = await _in_thread(handle, resources.limiter, credentials)
    return response


async def _in_thread(
    work: Callable[[], ApiResponse], limiter: CapacityLimiter, credentials: str
) -> ApiResponse:
    """Run `work` in a thread. Each caller gets at most half of the capacity, so that others are still served."""
    waiting_count = limiter.statistics().tasks_waiting
    if waiting_count >= WAITING:
        raise ApiError("overloaded", f"{WAITING} requests are already waiting")
    if credentials and _active_requests[credentials] >= (THREADS + WAITING) // 2:
        raise ApiError(
            "overloaded", f"{_active_requests[credentials]} requests with this token are already in progress"
        )
    _active_requests[credentials] += 1
    work = step_budget(MAX_STEPS)(work)
    try:
        try:
            return await to_thread.run_sync(work, limiter=limiter)
        except UnknownKeyError as error:  # raised before the request had any effect
            await error.renew()
            return await to_thread.run_sync(work, limiter=limiter)
    finally:
        _active_requests[credentials] -= 1
        if not _active_requests[credentials]:
            del _active_requests[credentials]


async def _body(request: Request, limit: int) -> bytes:
    """Read the whole body. Raises ApiError `payload_too_large`, with or without a Content-Length header."""
    too_large = ApiError(
        "payload_too_large",
        f"the body is larger than {limit} bytes",
        fix=f"send a body of at most {limit} bytes",
        headers={"connection": "close"},
    )
    declared = request.headers.get("content-length", "")
    if declared.isdecimal() and int(declared) > limit:
        raise too_large
    chunks, size = [], 0
    async for chunk in request.stream():
        size += len(chunk)
        if size > limit:
            raise too_large
        chunks.append(chunk)
    return b"".join(chunks)


def _decode(call: Call, operation: Operation, raw: bytes, media_type: str) -> Call:
    query = parse_query(operation.query or NoQuery, call.url_query)
    body: Any = None
    value: Any = {}
    if operation.request is not None:
        if raw:
            _check_media_type(operation, media_type)
            _check_coding(call.headers.get("content-encoding", ""))
            value = json_body.loads(raw)
        elif operation.request is PATCH:
            value = None
        if operation.request in (JobDocument, PATCH) and isinstance(value, dict):
            value = {name: item for name, item in value.items() if name not in _RESPONSE_FIELDS}
        body = value if isinstance(operation.request, str) else parse(operation.request, value)
    call = replace(call, query=query, body=body, raw_body=None if operation.secret else value)
    return (
        idempotency_key(call, operation.method, json_body.canonical(value)) if operation.idempotent else call
    )


def _check_coding(coding: str) -> None:
    if coding.strip().lower() not in {"", "identity"}:
        raise ApiError(
            "unsupported_media_type",
            f"Content-Encoding {coding.strip()[:80]} is not supported",
            fix="send the body uncompressed, without Content-Encoding",
        )


def _check_media_type(operation: Operation, header: str) -> None:
    name, _, parameters = header.partition(";")
    accepted = {"application/json"} | (
        {"application/merge-patch+json"} if operation.request == PATCH else set()
    )
    if name.strip().lower() not in accepted:
        raise ApiError(
            "unsupported_media_type",
            f"the media type is {name.strip()[:80] or 'missing'}, not {' or '.join(sorted(accepted))}",
        )
    charset = parameters.strip().lower().removeprefix("charset=").strip('"')
    if charset not in {"", "utf-8", "utf8"}:
        raise ApiError(
            "unsupported_media_type",
            f"the charset is {charset[:80]}, but JSON must be UTF-8 (RFC 8259)",
            fix="encode the body in UTF-8, and send Content-Type: application/json without a charset",
        )
