"""Spans of a workflow and its activities in the trace of its caller, whose `traceparent` is in the context.

With TOCSIN_TRACES, tocsin exports them. The ID of a workflow's span is computed from its run, so activities can name
it as their parent before it has ended. Otherwise the application's own tracer gets the spans of the activities.
"""

from __future__ import annotations

import secrets
import sys
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

from tocsin import __version__, clock
from tocsin.ids import RunKey
from tocsin.store.attempts.records import Lease
from tocsin.telemetry import traces
from tocsin.telemetry.spans import Span, fired_span
from tocsin.workflows.activity_context import ActivityInfo
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.history.events import Event, Kind


def workflow_spans(key: RunKey, workflow: Execution, end: Event) -> Iterator[Span]:
    """Yield the span of a workflow that has ended, if the trace of its caller is sampled."""
    trace, parent, is_sampled = traces.caller(workflow.context) or (0, 0, False)
    if is_sampled:
        yield Span(
            name=f"workflow {workflow.workflow.name}",
            trace=trace,
            id=_span_of(key),
            parent=parent,
            begin=key.scheduled_at,
            end=clock.now(),
            kind="consumer",
            error=None if end.kind is Kind.SUCCEEDED else end.kind.value,
            attributes={"tocsin.run": str(key), "tocsin.workflow": workflow.workflow_id},
        )


def activity_span(info: ActivityInfo, lease: Lease) -> AbstractContextManager[None]:
    """Make a span of this attempt the current one, if the process uses OpenTelemetry."""
    return _current_span(info, lease) if "opentelemetry.trace" in sys.modules else nullcontext()


@contextmanager
def _current_span(info: ActivityInfo, lease: Lease) -> Iterator[None]:
    from opentelemetry import trace as otel

    name = f"activity {info.name}"
    attributes: dict[str, Any] = {
        "tocsin.run": info.run_id,
        "tocsin.attempt": info.attempt,
        "tocsin.workflow": info.workflow_id,
    }
    if lease.of is None or (caller := traces.caller(info.context)) is None:
        # Without a caller's trace, the parent is the attempt's own trace, as for the target of an HTTP task.
        parent = traces.headers(lease.key, lease.attempt, lease.token) or info.context
        with (
            _below(parent),
            otel.get_tracer("tocsin", __version__).start_as_current_span(name, attributes=attributes),
        ):
            yield
        return
    (trace, _, is_sampled), span, begin, error = caller, secrets.randbits(63) + 1, clock.now(), None
    try:
        with _below({**info.context, "traceparent": f"00-{trace:032x}-{span:016x}-{is_sampled:02x}"}):
            yield
    except BaseException:
        error = "raised"
        raise
    finally:
        ended = Span(
            name=name,
            trace=trace,
            id=span,
            parent=_span_of(lease.of),
            begin=begin,
            end=clock.now(),
            error=error,
            attributes=attributes,
        )
        traces.record(lambda: [ended] if is_sampled else [])


@contextmanager
def _below(headers: Mapping[str, str]) -> Iterator[None]:
    """Make the span that W3C Trace Context headers name the current one."""
    from opentelemetry import context
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    token = context.attach(TraceContextTextMapPropagator().extract(headers))
    try:
        yield
    finally:
        context.detach(token)


def _span_of(workflow: RunKey) -> int:
    return fired_span(traces.trace_id(workflow, 0))
