"""Traces of runs and API requests for OpenTelemetry; enabled by TOCSIN_TRACES.

A trace is one attempt of a run. Its ID is computed from the run ID and the attempt: so node and worker use the same
trace, parent span and sampling decision without any data in the message. A span is created when it has ended, from
times that are recorded anyway: so a worker can still keep the spans of a run that failed.

Weakness: a message that is published again for the same attempt (a poll, a run that stayed queued) sends the node's
two spans again, with the same IDs.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from hashlib import blake2b
from typing import TYPE_CHECKING, Protocol
from uuid import UUID

from tocsin.config.settings import TraceSettings
from tocsin.ids import RunKey
from tocsin.telemetry.spans import SPAN_ID_RANGE, Span, fired_span

if TYPE_CHECKING:
    from tocsin.telemetry.span_exporter import SpanExporter

log = logging.getLogger(__name__)
exporter: SpanExporter | None = None  # None: traces are disabled


class RunIdentity(Protocol):
    """Key of a run, or another record with its fields."""

    @property
    def job_id(self) -> UUID: ...

    @property
    def scheduled_us(self) -> int: ...


def begin(settings: TraceSettings, service: str) -> None:
    """Start exporting the spans of this process, if the settings enable it."""
    global exporter
    if settings.traces and exporter is None:
        # Loaded here, because most processes do not need OpenTelemetry.
        from tocsin.telemetry.span_exporter import SpanExporter

        exporter = SpanExporter(settings, service)


def record(spans: Callable[..., Iterable[Span]], *about: object) -> None:
    """Export the spans that `spans(*about)` returns; it is not called when traces are disabled. Never raises."""
    if exporter is None:
        return
    try:
        for span in spans(*about):
            exporter.export(span)
    except Exception as error:
        _log_once(type(error).__name__)


@cache
def _log_once(kind: str) -> None:
    """Log each kind of error once, because it may occur with each run."""
    log.exception("trace_failed error_type=%s: internal error", kind)


def trace_id(run: RunIdentity, attempt: int) -> int:
    """Return two bytes of the attempt and 14 of the run.

    Samplers use the last eight bytes, so all attempts of a run get the same decision.
    """
    name = run.job_id.bytes + run.scheduled_us.to_bytes(7, "big")  # the binary form of the run ID
    digest = blake2b(name, digest_size=14).digest()
    return (attempt & 0xFFFF) << 112 | int.from_bytes(digest, "big")


def published_span(trace: int) -> int:
    """Return the ID of the message's span, the parent of the worker's spans."""
    return fired_span(trace) ^ 1


def call_span(token: UUID) -> int:
    """Return the ID of the worker's span for the lease with this token, which it does not reveal."""
    return int.from_bytes(blake2b(token.bytes, digest_size=8).digest(), "big")


def is_sampled(trace: int) -> bool:
    """Return whether a trace is sampled; OpenTelemetry's own samplers make the same decision."""
    return exporter is not None and trace % SPAN_ID_RANGE < exporter.sampled_below


def caller(headers: Mapping[str, str]) -> tuple[int, int, bool] | None:
    """Return the trace, the span and the sampling flag that a request belongs to."""
    return None if exporter is None else exporter.caller(headers)


def is_slow(seconds: float) -> bool:
    """Return whether an attempt took so long that its trace is kept."""
    return exporter is not None and seconds >= exporter.slow


def about_run(key: RunKey, attempt: int, job_name: str) -> dict[str, str | int]:
    """Return the attributes that identify a run."""
    return {
        "tocsin.run": str(key),
        "tocsin.attempt": attempt,
        "tocsin.job": job_name,
        "tocsin.nominal_time": key.scheduled_at.isoformat(),
    }


def headers(run: RunKey, attempt: int, token: UUID) -> dict[str, str]:
    """Return the header with the parent span for the target's own spans (W3C Trace Context); empty when disabled."""
    if exporter is None:
        return {}
    trace = trace_id(run, attempt)
    return {"traceparent": f"00-{trace:032x}-{call_span(token):016x}-{is_sampled(trace):02x}"}
