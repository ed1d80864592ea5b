"""Metrics and traces of requests; `/metrics` and `/livez` of the API, on its own port; `/readyz` is a regular
operation.

Request durations are labelled with the route template, not the path, so that IDs do not create new time series.
A traced request is a part of the caller's trace, if it has one.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Iterator
from secrets import randbits

from prometheus_client import (
    CONTENT_TYPE_LATEST,
    REGISTRY,
    CollectorRegistry,
    Counter,
    Histogram,
    generate_latest,
)
from prometheus_client.multiprocess import MultiProcessCollector
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import BaseRoute, Route

from tocsin import clock
from tocsin.clock import monotonic
from tocsin.telemetry import traces
from tocsin.telemetry.spans import Span
from tocsin_api.dispatch import Endpoint
from tocsin_api.routes import health

_DURATION = Histogram(
    "tocsin_api_request_duration_seconds",
    "Time from receiving a request to its response; for a stream, to the start of the response.",
    ["route", "method", "status"],
    buckets=(0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60),
)


# With `--processes`, a counter replaces the usual metric, so that the sum keeps the time of ended processes.
_CPU_TIME = (
    Counter("process_cpu_seconds", "CPU time of all processes.", registry=None)
    if "PROMETHEUS_MULTIPROC_DIR" in os.environ
    else None
)
_recorded_cpu_seconds = 0.0


def record_cpu_time() -> None:
    """Add the CPU time since the last call to the sum over all processes."""
    global _recorded_cpu_seconds
    if _CPU_TIME is not None:
        previous = _recorded_cpu_seconds
        _recorded_cpu_seconds = time.process_time()
        _CPU_TIME.inc(_recorded_cpu_seconds - previous)


def measured(path: str, endpoint: Endpoint) -> Endpoint:
    """Wrap the endpoint of a path to measure its requests."""

    async def serve(request: Request) -> Response:
        began = monotonic()
        response = await endpoint(request)
        _DURATION.labels(route=path, method=request.method, status=response.status_code).observe(
            monotonic() - began
        )
        return response

    return serve


def metrics_routes() -> list[BaseRoute]:
    """Return both routes, at the root only."""
    return [Route("/metrics", _metrics, methods=["GET"]), Route("/livez", _live, methods=["GET"])]


async def _metrics(request: Request) -> Response:
    registry = REGISTRY
    if _CPU_TIME is not None:  # any of the processes may receive a scrape, so each returns the sums
        record_cpu_time()
        MultiProcessCollector(registry := CollectorRegistry())  # type: ignore[no-untyped-call]
    return Response(generate_latest(registry), media_type=CONTENT_TYPE_LATEST)


async def _live(request: Request) -> Response:
    if health.PARTS and (problems := await asyncio.to_thread(health.hung_parts)):
        return PlainTextResponse("".join(f"{problem}\n" for problem in problems), 503)
    return PlainTextResponse("ok\n")


def traced(path: str, endpoint: Endpoint) -> Endpoint:
    """Wrap the endpoint of a path to export a span for each request; unchanged if tracing is disabled."""
    if traces.exporter is None:
        return endpoint

    async def serve(request: Request) -> Response:
        begin = clock.monotonic()
        response = await endpoint(request)
        traces.record(_spans, path, request, response.status_code, begin)
        return response

    return serve


def _spans(path: str, request: Request, status: int, begin: float) -> Iterator[Span]:
    """Yield the request's span if the caller or the sampling ratio selects it, or if the server failed."""
    own_trace = randbits(128)
    trace, parent, sampled = traces.caller(request.headers) or (own_trace, None, traces.is_sampled(own_trace))
    if sampled or status >= 500:
        yield Span(
            name=f"{request.method} {path}",
            trace=trace,
            id=randbits(64),
            parent=parent,
            begin=clock.wall(begin),
            end=clock.now(),
            kind="server",
            error=str(status) if status >= 500 else None,
            attributes={
                "http.request.method": request.method,
                "http.route": path,
                "http.response.status_code": status,
                "tocsin.request": request.scope["tocsin.request_id"],
            },
        )
