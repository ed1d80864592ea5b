"""Sentry and OpenTelemetry as applications switch them on, and Datadog if its agent is set. No data leaves the test."""

import os
from contextlib import ExitStack

import sentry_sdk
from opentelemetry import context
from opentelemetry.instrumentation.celery import CeleryInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from sentry_sdk.integrations.celery import CeleryIntegration


class SilentTransport(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        pass


def switch_on(**sentry_options) -> ExitStack:
    """Monitor Celery in this process, until the returned stack is closed."""
    sentry_sdk.init(
        dsn="http://key@sentry.invalid/1",
        transport=SilentTransport,
        integrations=[CeleryIntegration()],
        traces_sample_rate=1.0,
        auto_enabling_integrations=False,  # they would import every framework that the tests have installed
        **sentry_options,
    )
    CeleryInstrumentor().instrument(tracer_provider=TracerProvider())
    if "DD_TRACE_AGENT_URL" in os.environ:
        import ddtrace

        ddtrace.patch(celery=True)
    stack = ExitStack()
    # The instrumentor never ends the span of a sent task that the current app lacks.
    stack.callback(context.detach, context.attach(context.get_current()))
    stack.callback(sentry_sdk.get_global_scope().set_client, None)
    stack.callback(sentry_sdk.get_client().close)
    stack.callback(CeleryInstrumentor().uninstrument)
    return stack
