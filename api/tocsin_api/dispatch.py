"""Request handling: read, decode, validate, call the handler, send the response.

The event loop transfers bytes and does short work for the handlers that are coroutines. Everything else runs in at
most THREADS threads, and at most WAITING more requests wait for a thread; further requests are rejected immediately
(503 `overloaded`). Every error becomes a problem document, and unexpected errors are logged with the request's ID.
Each call of a handler has a budget of steps for evaluating schedules.
"""

from __future__ import annotations

import re
import uuid
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, cast
from urllib.parse import quote, unquote

import anyio
from anyio import CapacityLimiter, to_thread
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response, StreamingResponse
from starlette.types import ASGIApp, Message, Receive, Send
from starlette.types import Scope as RequestScope

from tocsin import json_body
from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.errors import NotFoundError, ShardUnavailableError
from tocsin.model.access import Principal, Role, Scope
from tocsin.model.job import JobDocument
from tocsin.model.problems import parse
from tocsin.schedules.budget import MAX_STEPS, StepLimitError, step_budget
from tocsin.store.shards import Shard
from tocsin.store.shards.transactions import WouldBlockError, without_blocking
from tocsin_api.auth import tokens
from tocsin_api.http.batching import ShardBatches
from tocsin_api.http.body_limits import LARGE_REQUESTS, WAITING_LARGE_REQUESTS, read_body
from tocsin_api.http.items import ItemsBody
from tocsin_api.http.long_poll import Waiters
from tocsin_api.http.query import NoQuery, WaitQuery, parse_query
from tocsin_api.http.request import PATCH, Call, Operation, idempotency_key, without_response_fields
from tocsin_api.http.responses import ApiError, ApiResponse, UnknownKeyError, problem_of, respond
from tocsin_api.http.streams import EVENTS
from tocsin_api.routes import callbacks
from tocsin_api.routes.quotas import REQUESTS

THREADS = 16
WAITING = 256
LOOP_BYTES = 32_768  # largest body that the loop handles itself
LOOP_STEPS = 2000  # most steps of schedules that the loop evaluates itself
POLL_SECONDS = 0.5
_STREAM_HEADERS = {"cache-control": "no-store", "x-accel-buffering": "no"}  # nginx would hold events back
STREAM_SECONDS = 0.25  # polling interval of streams
KEEPALIVE_SECONDS = 15.0  # after which an idle stream sends an empty line, so that no proxy closes it
# Caller of requests that are not authenticated yet. Its name is part of stored idempotency keys.
ANONYMOUS = Principal(name="nobody", namespace="default", role=Role.VIEWER)
SLASH = "%2F"  # slash within a path parameter, such as a child workflow's ID; decoded only after routing
LIMITS = "tocsin.limits"  # key of the request's scope that holds extra response headers
BRIEF = "tocsin.is_brief"  # key of the request's scope for `Call.is_brief`
# Problems that end a stream.
_PERMANENT_CODES = frozenset({"unauthenticated", "forbidden", "not_found", "gone", "bad_cursor"})
_PREFIX = re.compile(r"(/[\w.~-]+)+", re.ASCII)
_active_requests: Counter[str] = Counter()  # by Authorization header; used only by the event loop
Endpoint = Callable[[Request], Awaitable[Response]]


@dataclass(frozen=True, slots=True)
class Resources:
    """Threads and waiters that all requests of an API process share."""

    limiter: CapacityLimiter  # threads
    wakeups: CapacityLimiter  # threads for requests after a wait, since many may wake at the same time
    probes: CapacityLimiter  # threads for `/readyz`, so that a load balancer does not remove busy processes
    large_requests: CapacityLimiter
    waiters: Waiters
    batches: dict[Shard, ShardBatches]

    async def close(self) -> None:
        """Close the connections of the event loop."""
        await self.waiters.stop()
        for batches in self.batches.values():
            await batches.close()


@dataclass(slots=True)
class _Runtime:
    """Runtime of one request; see `Runtime` in `http/request`."""

    settings: Settings
    resources: Resources
    credentials: str
    is_small: bool = True
    may_wait: bool = True  # a request over `body_limit` would keep its memory and its turn
    in_crowd: bool = False  # one of many that need a thread at the same time: after a wait, or in one request

    async def compute[T](self, work: Callable[[], T]) -> T:
        if self.is_small:
            with (
                suppress(WouldBlockError, StepLimitError, UnknownKeyError),
                without_blocking(),
                step_budget(min(LOOP_STEPS, MAX_STEPS)),
            ):
                return work()
        return await self.in_thread(work)

    async def in_thread[T](self, work: Callable[[], T]) -> T:
        async with self.resources.wakeups if self.in_crowd else nullcontext():
            return await _in_thread(work, self.resources.limiter, self.credentials)

    async def wait(
        self, response: ApiResponse, read: Callable[[], Awaitable[ApiResponse]], seconds: float
    ) -> ApiResponse:
        waiters = self.resources.waiters
        end = monotonic() + seconds
        woken = False
        self.in_crowd = self.is_small = True
        while (
            self.may_wait
            and not response.final
            and not waiters.closed
            and (remaining := end - monotonic()) > 0
        ):
            # A run that woke its waiter and is still not final is being moved to another shard.
            if response.awaited is None or woken:
                await anyio.sleep(min(POLL_SECONDS, remaining))
                woken = False
            else:
                woken = await waiters.wait(response.awaited, remaining)
            response = await read()
        return response

    def batches(self, partition: int) -> ShardBatches | None:
        return self.resources.batches[self.settings.shards.shard_of(partition)] if self.is_small else None

    def for_item(self, size: int) -> _Runtime:
        return replace(self, is_small=size <= LOOP_BYTES, in_crowd=True)


def create_resources(settings: Settings) -> Resources:
    """Return the resources of an API process."""
    batches = {shard: ShardBatches(shard) for shard in settings.shards.shards}
    return Resources(
        CapacityLimiter(THREADS),
        CapacityLimiter(THREADS // 2),
        CapacityLimiter(THREADS),
        CapacityLimiter(LARGE_REQUESTS),
        Waiters(settings.shards, batches),
        batches,
    )


class RequestId:
    """Middleware that assigns each request an ID and returns it in `Request-Id`; IDs sent by clients are ignored.

    It also adds the rate-limit headers, if the team has a limit.
    """

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: RequestScope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        request_id = f"req_{uuid.uuid4().hex}"
        scope["tocsin.request_id"] = request_id
        # Clients may append the path of a `Link` header to a base URL that ends in /v1.
        if scope["path"].startswith("/v1/v1/"):
            scope["path"] = scope["path"].removeprefix("/v1")
        # An encoded slash is part of an ID and must not separate path segments.
        raw = (scope.get("raw_path") or b"").partition(b"?")[0]  # Starlette's older TestClient adds the query
        if b"%2f" in raw.lower():
            scope["path"] = unquote(re.sub(SLASH, quote(SLASH), raw.decode("ascii"), flags=re.IGNORECASE))

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers: list[Any] = message.setdefault("headers", [])
                added = {"request-id": request_id, **scope.get(LIMITS, {})}
                message["headers"] = [
                    *headers,
                    *((name.encode(), value.encode()) for name, value in added.items()),
                ]
            await send(message)

        await self._app(scope, receive, send_with_headers)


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


def _call_of(settings: Settings, request: Request, operation: Operation, resources: Resources) -> Call:
    """Return the request as a call, not yet authenticated. Raises NotFoundError."""
    path = {name: str(value).replace(SLASH, "/") for name, value in request.path_params.items()}
    if any("\x00" in value for value in path.values()):
        raise NotFoundError("names cannot contain the character U+0000")  # PostgreSQL cannot store it
    return Call(
        settings=settings,
        runtime=_Runtime(settings, resources, request.headers.get("authorization", "")),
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
        is_brief=request.scope.get(BRIEF, False),
    )


def _authorize(call: Call, operation: Operation, scope: RequestScope) -> Call:
    """Return the call with its caller. Raises ApiError `unauthenticated`, `forbidden`, `too_many_requests`."""
    if operation.scope is Scope.PUBLIC:
        return call
    principal = tokens.principal_of(call.settings, call.headers)
    tokens.check(principal, operation.scope, operation.summary, call.settings.operators)
    if (team := call.headers.get("tocsin-team")) and operation.scope is not Scope.CLUSTER:
        changes = operation.changes and not operation.for_teams
        principal = tokens.of_team(principal, team, operation.summary, changes=changes)
    if LIMITS not in scope:  # count a waiting request only once
        scope[LIMITS] = tokens.expiry(principal)
        writes = operation.scope not in (Scope.READ, Scope.ALL_TEAMS)
        scope[LIMITS] |= REQUESTS.take(call.settings.policy, principal.namespace, writes)
    return replace(call, principal=principal)


async def _stream(
    settings: Settings, operation: Operation, request: Request, resources: Resources
) -> Response:
    """Send the existing data, then new data as it arrives, until the response is final or the client disconnects."""
    call = _call_of(settings, request, operation, resources)
    runtime, handler = cast(_Runtime, call.runtime), cast(Callable[[Call], Any], operation.handler)

    def decoded(position: str) -> Call:
        authorized = _authorize(call, operation, request.scope)  # each time: the token may have been revoked
        return replace(_decode(authorized, operation, b"", ""), position=position)

    async def poll(position: str) -> ApiResponse:
        if iscoroutinefunction(handler):
            return cast(ApiResponse, await handler(await runtime.compute(partial(decoded, position))))
        return cast(ApiResponse, await runtime.in_thread(lambda: handler(decoded(position))))

    first = await poll("")

    async def chunks() -> AsyncIterator[bytes]:
        response = first
        last_sent = monotonic()
        while True:
            if response.body:
                last_sent = monotonic()
                yield response.body
            elif monotonic() - last_sent > KEEPALIVE_SECONDS:
                last_sent = monotonic()
                yield b": \n\n" if response.media_type == EVENTS else b"\n"
            if response.final or resources.waiters.closed:
                return
            if response.awaited is None:
                await anyio.sleep(STREAM_SECONDS)
            elif not response.has_more:
                await resources.waiters.wait(response.awaited, KEEPALIVE_SECONDS)
            try:
                response = await poll(response.position)
            except (ApiError, ShardUnavailableError) as error:
                if error.code in _PERMANENT_CODES:
                    return  # the client reconnects and receives the error
                response = replace(response, body=b"", awaited=None)  # overloaded or unavailable: poll again

    if first.status == 204:
        return respond(first)
    if request.method == "HEAD":
        return Response(media_type=first.media_type)
    return StreamingResponse(chunks(), media_type=first.media_type, headers=_STREAM_HEADERS)


async def _serve(
    settings: Settings, operation: Operation, request: Request, resources: Resources
) -> ApiResponse:
    call = _call_of(settings, request, operation, resources)
    runtime = cast(_Runtime, call.runtime)

    async def admit() -> None:
        await runtime.in_thread(
            lambda: (
                callbacks.check_token(call) if operation.token else _authorize(call, operation, request.scope)
            )
        )
        if resources.large_requests.statistics().tasks_waiting >= WAITING_LARGE_REQUESTS:
            raise ApiError("overloaded", f"{WAITING_LARGE_REQUESTS} large requests are already waiting")

    limit = settings.value_body_limit if operation.has_values else settings.body_limit
    raw = await read_body(request, settings.body_limit, limit, admit)
    runtime.may_wait = len(raw) <= settings.body_limit
    async with nullcontext() if runtime.may_wait else resources.large_requests:
        if not runtime.may_wait and await request.is_disconnected():
            raise ClientDisconnect  # its sender has given up, and will repeat it
        return await _handle(call, operation, request, raw)


async def _handle(call: Call, operation: Operation, request: Request, raw: bytes) -> ApiResponse:
    runtime, handler = cast(_Runtime, call.runtime), cast(Callable[[Call], Any], operation.handler)
    runtime.is_small = len(raw) <= LOOP_BYTES

    def decoded() -> Call:
        authorized = _authorize(call, operation, request.scope)
        return _decode(authorized, operation, raw, request.headers.get("content-type", ""))

    def decode_and_handle() -> ApiResponse:
        return cast(ApiResponse, handler(decoded()))

    async def handle() -> ApiResponse:
        if iscoroutinefunction(handler):
            return cast(ApiResponse, await handler(await runtime.compute(decoded)))
        if operation.name == "ready":
            return await _in_thread(decode_and_handle, runtime.resources.probes, runtime.credentials)
        return await runtime.in_thread(decode_and_handle)

    response = await handle()
    if operation.waits and not response.final:
        query = parse_query(operation.query or WaitQuery, call.url_query)
        response = await runtime.wait(response, handle, query.wait_sec)
    return response


async def _in_thread[T](work: Callable[[], T], limiter: CapacityLimiter, credentials: str) -> T:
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


def _decode(call: Call, operation: Operation, raw: bytes, media_type: str) -> Call:
    query = parse_query(operation.query or NoQuery, call.url_query)
    body: Any = None
    value: Any = {}
    if operation.request is not None:
        if raw:
            _check_media_type(operation, media_type)
            _check_coding(call.headers.get("content-encoding", ""))
            value = json_body.loads(raw, has_items=operation.request is ItemsBody)
        elif operation.request is PATCH:
            value = None
        if operation.request in (JobDocument, PATCH):
            value = without_response_fields(value)
        body = value if isinstance(operation.request, str) else parse(operation.request, value)
    call = replace(
        call,
        query=query,
        body=body,
        raw_body=None if operation.secret else value,
        is_large=len(raw) > call.settings.body_limit,
    )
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
