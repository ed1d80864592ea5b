"""Send spans to a collector with OpenTelemetry's SDK. Imported only when traces are enabled.

Exporting never blocks: spans go into a queue of 2,048 (`OTEL_BSP_MAX_QUEUE_SIZE`) that a thread of the SDK empties;
when it is full, the oldest are dropped. At shutdown the thread has CLOSE_SECONDS for the rest. An unreachable
collector is logged once, and the number of lost spans when it is reachable again.

A span takes some 50 µs, so a process creates at most SPANS_A_SECOND: when a target is down, all its runs fail, and
their traces would cost the worker most when it is busiest.
"""

from __future__ import annotations

import atexit
import logging
import os
import socket
import threading
from collections.abc import Mapping, Sequence
from datetime import datetime

from opentelemetry import trace as otel
from opentelemetry.context import Context
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExportResult
from opentelemetry.sdk.trace.id_generator import IdGenerator
from opentelemetry.sdk.trace.sampling import ALWAYS_ON
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from tocsin import __version__
from tocsin.clock import monotonic, to_micros
from tocsin.config.settings import TraceSettings
from tocsin.telemetry.spans import Span, fired_span

log = logging.getLogger(__name__)
CLOSE_SECONDS = 3.0
SPANS_A_SECOND = 1000
_W3C = TraceContextTextMapPropagator()
_SAMPLED = otel.TraceFlags(otel.TraceFlags.SAMPLED)


class SpanExporter:
    """Exporter of one process; `export` may be called by any thread."""

    def __init__(self, settings: TraceSettings, service: str) -> None:
        self.sampled_below = round(settings.traces_ratio * 2**64)
        self.slow = settings.traces_slow
        self._second = self._sent = 0
        self._warned = False
        self._ids = _GivenIds()
        attributes = {
            "service.name": f"tocsin-{service}",
            "service.version": __version__,
            "service.instance.id": f"{socket.gethostname()}-{os.getpid()}",
        }
        self._provider = TracerProvider(
            sampler=ALWAYS_ON,  # callers have already sampled
            resource=Resource.create(attributes),
            id_generator=self._ids,
            shutdown_on_exit=False,  # it would wait half a minute for an unreachable collector
        )
        self._provider.add_span_processor(BatchSpanProcessor(_Collector(endpoint=settings.traces)))
        self._tracer = self._provider.get_tracer("tocsin", __version__)
        self._closing = threading.Event()
        self._closer = threading.Thread(target=self._close_on_event, name="traces-closer", daemon=True)
        self._closer.start()  # started now, because a process that is shutting down cannot start threads
        atexit.register(self.close)

    def export(self, span: Span) -> None:
        """Queue the span, unless the limit of this second is reached."""
        if not self._has_room():
            return
        self._ids.trace, self._ids.span = span.trace, span.id
        otel_span = self._tracer.start_span(
            span.name,
            Context() if span.parent is None else _below(span.trace, span.parent),
            otel.SpanKind[span.kind.upper()],
            span.attributes,
            [] if span.follows is None else [otel.Link(_place(span.follows, fired_span(span.follows)))],
            start_time=_nanoseconds(span.begin),
        )
        if span.error is not None:
            otel_span.set_attribute("error.type", span.error)
            otel_span.set_status(otel.StatusCode.ERROR)
        otel_span.end(_nanoseconds(max(span.begin, span.end)))

    def _has_room(self) -> bool:
        second = int(monotonic())
        if second != self._second:
            self._second = second
            self._sent = 0
        self._sent += 1
        if self._sent > SPANS_A_SECOND and not self._warned:
            self._warned = True
            log.warning("traces_dropped: spans over the limit of %d per second are dropped", SPANS_A_SECOND)
        return self._sent <= SPANS_A_SECOND

    def caller(self, headers: Mapping[str, str]) -> tuple[int, int, bool] | None:
        """Return the trace, span and sampling flag in a request's `traceparent`; None if there is no valid one."""
        place = otel.get_current_span(_W3C.extract(headers, Context())).get_span_context()
        return (place.trace_id, place.span_id, place.trace_flags.sampled) if place.is_valid else None

    def close(self) -> None:
        """Send the queued spans, for at most CLOSE_SECONDS."""
        self._closing.set()
        self._closer.join(CLOSE_SECONDS)

    def _close_on_event(self) -> None:
        self._closing.wait()
        self._provider.shutdown()


class _GivenIds(threading.local, IdGenerator):
    """ID generator that returns the IDs of the span to be created."""

    trace = span = 0

    def generate_trace_id(self) -> int:
        return self.trace

    def generate_span_id(self) -> int:
        return self.span


class _Collector(OTLPSpanExporter):
    """Exporter that logs an unreachable collector once, not for every batch."""

    lost = 0

    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        try:
            result = super().export(spans)
        except OSError:  # raised by older versions of the exporter if the collector cannot be reached
            result = SpanExportResult.FAILURE
        if result is not SpanExportResult.SUCCESS:
            if not self.lost:
                log.warning(
                    "traces_lost: the collector at TOCSIN_TRACES does not accept spans; runs are not affected"
                )
            self.lost += len(spans)
        elif self.lost:
            log.warning("traces_resumed lost=%d formerly=traces_sent_again", self.lost)
            self.lost = 0
        logging.getLogger(OTLPSpanExporter.__module__).disabled = self.lost > 0
        return result


def _place(trace: int, span: int) -> otel.SpanContext:
    return otel.SpanContext(trace, span, is_remote=True, trace_flags=_SAMPLED)


def _below(trace: int, parent: int) -> Context:
    return otel.set_span_in_context(otel.NonRecordingSpan(_place(trace, parent)), Context())


def _nanoseconds(instant: datetime) -> int:
    return to_micros(instant) * 1000
