"""Celery app of a worker, created from tocsin's settings.

`celery -A tocsin_tasks worker` uses the attribute `celery`, which is created from the environment on first use.

`tocsin.config.topology` declares the queues on each connection, with the arguments that the publisher uses. Celery
needs these arguments, too: they switch it to a prefetch count per consumer, which quorum queues require. That count
applies to each queue separately.

With a Redis-compatible broker a message that is not acked within the lease of a run is delivered again: a message is
acked when its claim is committed, or returned within `message_hold`, so only a dead worker keeps one that long.
"""

from __future__ import annotations

import gc
import logging
import os
import socket
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from random import sample
from typing import TYPE_CHECKING, Any
from uuid import uuid4

from celery.concurrency.solo import TaskPool

from tocsin.config import topology
from tocsin.config.queues import TASK_PREFIX, app_release, consumed, is_amqp, release_pool
from tocsin.config.settings import Settings, load
from tocsin.errors import ShardUnavailableError
from tocsin.model.status import Tier
from tocsin.model.tasks.task_kinds import ACTIVITY, TASK_KINDS, WORKFLOW, slot_counts
from tocsin.telemetry import traces
from tocsin.workflows.catalog import Catalog
from tocsin.workflows.host import Host
from tocsin_tasks import open_files, runners
from tocsin_tasks.execution.observer import Counters
from tocsin_tasks.messages.acknowledgements import Acknowledgements
from tocsin_tasks.messages.consumer import ExecutorStep, TocsinConsumer
from tocsin_tasks.own_broker import OwnBrokerApp

if TYPE_CHECKING:
    from tocsin_tasks.celery_tasks.runner import BeatProcess
    from tocsin_tasks.containers.engine import Engine
    from tocsin_tasks.execution.executor import Executor
    from tocsin_tasks.messages.strategy import Delivery

GC_OBJECTS = 50_000  # new objects that trigger a garbage collection; Python's default is 700
RESTORE_SECONDS = 2.0  # interval of checks for messages of dead workers
logger = logging.getLogger(__name__)


class UnusedPool(TaskPool):  # type: ignore[misc]
    """Solo pool that lets activities wait for the results of Celery tasks: they are not tasks themselves."""

    task_join_will_block = False


class TocsinApp(OwnBrokerApp):
    """Celery app that passes its messages to an executor."""

    control_cls = "tocsin_tasks.messages.remote_control:RemoteControl"
    events_cls = "tocsin_tasks.messages.event_connection:WorkerEvents"
    settings: Settings
    tiers: Sequence[Tier]
    acks: Acknowledgements
    counters: Counters
    worker_id: str
    has_started = False  # the worker has begun to consume
    executor: Executor | None = None
    engine: Engine | None = None
    beat: BeatProcess | None = None  # the `celery beat` that contains this worker
    host: Host | None = None  # the program that contains this worker
    catalog: Catalog
    exit_code: int | None = None  # set when the worker must stop
    stop_requested: threading.Event

    @property
    def is_guest(self) -> bool:
        """Whether the process is a program of the team."""
        return self.beat is not None or self.host is not None

    def stop(self, exit_code: int = 0) -> None:
        """Make the consumer stop after its current poll; any thread."""
        self.exit_code = self.exit_code or exit_code
        self.stop_requested.set()

    def liveness_problems(self) -> list[str]:
        """Return the faults that only a restart repairs."""
        return self.executor.liveness_problems() if self.executor is not None else []

    def declare(self, connection: Any) -> None:
        """Declare the queues that this worker consumes, on an open kombu connection."""
        names = tuple(self.amqp.queues.consume_from)
        topology.declare(connection, self.settings.broker_urls[0], names)

    def add_queues_of_apps(self) -> None:
        """Also consume the queues for the tasks of the team's Celery app.

        The app is imported only now, so that its handlers of worker signals do not run in this process.
        """
        from tocsin_tasks.celery_tasks.runner import app_names

        settings = self.settings
        url = self.settings.broker_urls[0]
        releases = [] if settings.commands else sorted(map(app_release, app_names(settings, self.beat)))
        pools = [release_pool(pool, release) for pool in settings.pool_names for release in releases]
        names = consumed(self.tiers, pools, settings.queue_spread)
        for queue in topology.queues(url, names, no_declare=is_amqp(url)):
            self.amqp.queues.select_add(queue)

    def join_release(self) -> None:
        """Register the release before any run is claimed. Raises InvalidError if its name is that of other code.

        During an outage of the first shard, the runner of workflows does so later.
        """
        if self.settings.release and WORKFLOW in slot_counts(self.settings):
            from tocsin_tasks.workflows import pinning

            with suppress(ShardUnavailableError):
                pinning.register(self.settings, pinning.registration_of(self.settings, self.catalog))

    def start_executor(self, queues: Sequence[str]) -> None:
        """Start the thread that executes runs; `queues` are those that this worker consumes."""
        # Loaded here, because only workers need its dependencies.
        from tocsin_tasks.execution.executor import Executor

        self.open_engine()
        traces.begin(self.settings, "worker")
        self.executor = Executor(
            self.settings,
            worker_id=self.worker_id,
            acks=self.acks,
            counters=self.counters,
            queues=queues,
            slot_groups=partial(runners.slot_groups, engine=self.engine, beat=self.beat, host=self.host),
            catalog=self.catalog,
            request_stop=self.stop,
        )
        self.executor.start()
        if self.host is None:
            _tune_garbage_collection()

    def open_engine(self) -> None:
        """Connect to the container engine if it is configured. Raises InvalidError when it does not respond."""
        if self.engine is None:
            self.engine, self.worker_id = runners.open_engine(self.settings, self.worker_id)

    def stop_executor(self, meanwhile: Callable[[], None]) -> None:
        """Drain and stop the executor; `meanwhile` is called several times per second."""
        if self.executor is not None:
            self.executor.stop(meanwhile)

    def abort_drain(self) -> None:
        """Skip the rest of the drain timeout; has no effect before the executor has started."""
        if self.executor is not None:
            self.executor.abort_drain()

    def submit(self, message: Any, deliveries: Sequence[Delivery]) -> None:
        """Pass the runs of a message to the executor."""
        assert self.executor is not None
        self.acks.expect(message)
        self.executor.submit(deliveries)


def make_app(
    settings: Settings,
    tiers: Sequence[Tier] = tuple(Tier),
    beat: BeatProcess | None = None,
    catalog: Catalog | None = None,
) -> TocsinApp:
    """Return the app for these settings and tiers; it does not connect yet."""
    catalog = catalog or Catalog()
    if catalog.is_listed:
        settings = settings.model_copy(update={"workflows": runners.CANVAS_MODULE})
    settings = open_files.fit_slots(settings)
    only_canvas = bool(settings.celery_app) and not settings.workflow_modules and beat is None
    if only_canvas:
        settings = settings.model_copy(update={"workflows": runners.CANVAS_MODULE, "release": ""})
    kinds = [kind for kind in slot_counts(settings) if not (only_canvas and kind == ACTIVITY)]
    if catalog.is_listed:
        kinds = [ACTIVITY] if catalog.has_only_activities else [WORKFLOW, ACTIVITY]
    runners.prepare(settings)
    names = consumed(tiers, settings.pool_names, settings.queue_spread, kinds)
    if settings.release and ACTIVITY in kinds:
        pools = [release_pool(pool, settings.release) for pool in settings.pool_names]
        names += consumed(
            tiers, pools, settings.queue_spread, [kind for kind in kinds if kind in (WORKFLOW, ACTIVITY)]
        )
    if beat is None:  # otherwise its node has checked
        topology.check_redis_client(settings)
        topology.warn_if_unverified(settings)
    app = TocsinApp("tocsin_tasks")
    app.settings, app.acks, app.counters = settings, Acknowledgements(), Counters()
    app.beat = beat
    app.tiers = tiers
    app.catalog = catalog
    app.stop_requested = threading.Event()
    app.worker_id = f"{socket.gethostname()}-{os.getpid()}-{uuid4().hex[:8]}"
    app.conf.update(_configuration(settings, names))
    app.steps["worker"].add(ExecutorStep)
    for kind in TASK_KINDS:
        app.task(
            name=f"{TASK_PREFIX}{kind}",
            Strategy="tocsin_tasks.messages.strategy:strategy",
            acks_late=True,
            shared=False,
        )(_run)
    return app


def _tune_garbage_collection() -> None:
    """Exclude existing objects from garbage collection, and collect less often.

    A worker creates thousands of short-lived objects per run, nearly all of which are freed by reference counting.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(GC_OBJECTS)


def _run(*_: object) -> None:
    """Dummy task for Celery's registry; the strategy takes the messages, so this is never called."""
    raise RuntimeError("tocsin runs are executed by `tocsin worker`, not by a Celery pool")


def _configuration(settings: Settings, queues: list[str]) -> dict[str, Any]:
    # In random order, so that the workers spread over the brokers.
    urls = sample(settings.broker_urls, len(settings.broker_urls)) if settings.has_broker else ["memory://"]
    connect_seconds = topology.connect_timeout(settings)
    configuration: dict[str, Any] = {
        "broker_url": [topology.address(url) for url in urls],
        "broker_heartbeat": topology.HEARTBEAT,
        "broker_connection_timeout": connect_seconds,
        "broker_transport_options": {
            **topology.transport_options(urls[0], connect_seconds),
            **settings.broker_options,
        },
        "broker_use_ssl": topology.tls_options(settings, urls[0]) or None,
        "broker_connection_retry": True,
        "broker_connection_retry_on_startup": True,
        "broker_connection_max_retries": None,
        "broker_channel_error_retry": True,
        "accept_content": ["json"],
        "task_serializer": "json",
        "result_accept_content": ["json"],
        "task_ignore_result": True,
        "result_backend": None,
        "task_acks_late": True,
        "task_queues": topology.queues(urls[0], queues, no_declare=is_amqp(urls[0])),
        "task_default_queue": queues[0],
        "task_default_exchange": "",
        "task_create_missing_queues": False,
        "worker_pool": f"{__name__}:{UnusedPool.__name__}",
        "worker_concurrency": 1,
        # The current and the next batch of claims.
        "worker_prefetch_multiplier": min(2 * settings.claim_batch, settings.worker_slots),
        "worker_consumer": f"{TocsinConsumer.__module__}:{TocsinConsumer.__qualname__}",
        "worker_enable_prefetch_count_reduction": False,
        # Celery has no running tasks here, so nothing is cancelled; with False it logs a warning at each loss.
        "worker_cancel_long_running_tasks_on_connection_loss": True,
        "worker_hijack_root_logger": False,
    }
    if urls[0].startswith(topology.REDIS):
        configuration["broker_transport_options"] |= _redis_options(settings)
    return configuration


def _redis_options(settings: Settings) -> dict[str, Any]:
    """Return the options for redelivering messages of a dead worker.

    The keys are separate, because other Celery workers on the same broker may keep their messages longer.
    """
    return {
        "visibility_timeout": max(settings.run_lease, 2 * settings.message_hold),
        "unacked_restore_interval": RESTORE_SECONDS,
        "unacked_restore_throttle": 1,
        "unacked_key": "tocsin:unacked",
        "unacked_index_key": "tocsin:unacked_index",
        "unacked_mutex_key": "tocsin:unacked_mutex",
        "unacked_mutex_expire": 10,  # seconds for which a worker that dies during a check blocks the others
    }


def __getattr__(name: str) -> Any:
    """Create `celery` from the environment on first use."""
    if name == "celery":
        globals()["celery"] = app = make_app(load())
        return app
    raise AttributeError(name)
