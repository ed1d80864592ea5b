"""The workflows of `streaming` with their hook, and optionally the manual's hook for Sentry."""

import logging
import os
import sys

from tocsin import activity
from workflows.streaming import use_tenant

activity.around(use_tenant)

if os.environ.get("WITH_SENTRY"):
    import sentry_sdk
    from sentry_sdk.integrations.logging import LoggingIntegration

    def print_tags(event, hint):
        sys.stderr.write(f"sentry {event.get('tags')}\n")  # returns None, so nothing is sent

    sentry_sdk.init(
        dsn="http://key@127.0.0.1/1",
        before_send=print_tags,
        integrations=[LoggingIntegration(event_level=logging.ERROR)],
        auto_enabling_integrations=False,
        send_client_reports=False,
    )

    @activity.around
    def tag(info):
        with sentry_sdk.isolation_scope() as scope:
            scope.set_tags({"workflow": info.workflow_id})
            yield
