"""Worker process: `tocsin worker` and `python -m tocsin_tasks`.

Celery's worker runs in this process with an unused solo pool: the executor's thread does the work. The first SIGTERM
or SIGINT stops consuming and drains; the second one aborts the remaining runs, so that other workers continue them
immediately; the third one ends the process, and the leases of its runs expire. When the worker consumes, it logs
`worker_ready`.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Sequence
from functools import partial
from importlib import import_module
from typing import Any

from celery.worker import state
from prometheus_client import REGISTRY

from tocsin.config.settings import Settings, parse_address
from tocsin.errors import InvalidError
from tocsin.model.status import Tier
from tocsin.runtime.stop_signals import on_stop_signal
from tocsin.telemetry import endpoint, logs
from tocsin.telemetry.metrics import announce
from tocsin_tasks.app import TocsinApp, UnusedPool, make_app
from tocsin_tasks.collector import WorkerMetrics

logger = logging.getLogger(__name__)
NO_ENGINE = 69  # exit code when the container engine cannot be reached (EX_UNAVAILABLE)


def run(settings: Settings, tiers: Sequence[Tier] = tuple(Tier)) -> int:
    """Run the worker until it is stopped; return the exit code of the process."""
    import_module("httpx")  # otherwise the first HTTP runs would wait for the import
    app = make_app(settings, tiers)
    try:
        app.open_engine()
    except InvalidError as error:
        print(error, file=sys.stderr)  # noqa: T201
        return NO_ENGINE
    app.join_release()
    worker = app.WorkController(
        # Unique, because Celery's events and remote control identify a worker by its name.
        hostname=f"tocsin@{app.worker_id}",
        pool=UnusedPool,
        concurrency=1,
        loglevel="INFO",
        ready_callback=lambda _consumer: log_ready(app, tiers),
        task_events=True,
        without_gossip=True,
        without_mingle=True,
        without_heartbeat=False,
    )
    on_stop_signal(partial(_stop, worker, app))
    _serve_metrics(worker, app)
    if settings.outbox_url:
        from tocsin_tasks.workflows import outbox_relay

        outbox_relay.start(settings)
    worker.start()
    return int(worker.exitcode or 0)


def _serve_metrics(worker: Any, app: TocsinApp) -> None:
    address = parse_address(app.settings.metrics)
    if address is None:
        return

    def liveness_problems() -> list[str]:
        return app.executor.liveness_problems() if app.executor is not None else []

    REGISTRY.register(WorkerMetrics(app))
    announce("worker")
    endpoint.serve(address, liveness_problems, lambda: readiness_problems(worker, app))


def readiness_problems(worker: Any, app: TocsinApp) -> list[str]:
    """Return what the worker needs to work and does not have."""
    if app.executor is None or getattr(worker, "consumer", None) is None:
        return ["the worker has not started yet"]
    broker = [] if worker.consumer.connection else ["the broker does not answer; see TOCSIN_BROKER_URL"]
    if app.acks.refusal:
        broker = [f"the broker refuses this worker: {app.acks.refusal}"]
    starting = [] if app.has_started else ["the worker has not started yet"]
    return [*broker, *app.executor.readiness_problems()] or starting


def _stop(worker: Any, app: TocsinApp, signal_number: int, count: int) -> None:
    if count > 2:
        os._exit(128 + signal_number)
    if count == 2:
        app.abort_drain()
        return
    state.should_stop = 0
    # The event loop checks the flag between two polls, so the current poll is ended.
    if getattr(worker, "hub", None) is not None:
        worker.hub.call_soon(lambda: None)


def log_ready(app: TocsinApp, tiers: Sequence[Tier] = tuple(Tier)) -> None:
    """Report, in the log and to the probe, that the worker consumes messages."""
    app.has_started = True
    logs.always(worker=app.worker_id)
    logger.info(
        "worker_ready worker=%s tiers=%s pools=%s",
        app.worker_id,
        ",".join(tiers),
        ",".join(app.settings.pool_names),
    )
