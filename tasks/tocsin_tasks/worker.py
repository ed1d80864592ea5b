"""The worker, which applications start as `tocsin.Worker`. `process` and `beat_worker` call its `_serve`.

The consumer has a thread, and so have the executor, the workflows and the activities. Leases therefore do not depend
on the application's event loop, which only runs the functions of async activities.
"""

from __future__ import annotations

import asyncio
import json
import logging
import threading
from collections.abc import Iterable, Mapping
from concurrent.futures import Future, InvalidStateError
from contextlib import ExitStack, suppress
from contextvars import Context
from difflib import get_close_matches
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any, Self

from prometheus_client import REGISTRY
from pydantic import SecretStr

from tocsin.config import variables
from tocsin.config.settings import Settings, load
from tocsin.errors import InvalidError, WorkerError
from tocsin.model.status import Tier
from tocsin.telemetry import logs
from tocsin.telemetry.metrics import announce
from tocsin.workflows.catalog import Catalog
from tocsin.workflows.host import Host
from tocsin_tasks.app import TocsinApp, make_app
from tocsin_tasks.collector import WorkerMetrics
from tocsin_tasks.controller import create_controller

if TYPE_CHECKING:
    from tocsin.workflows.definitions import Workflow

logger = logging.getLogger(__name__)
START_SECONDS = 60.0


class Worker:
    """Worker inside your own program. Use it with `async with`, or await `run()`.

    - `workflows`: functions with `@workflow`.
    - `activities`: functions with `@activity`, and objects whose methods have it. Without both lists, the worker
      executes what `tocsin worker` would.
    - `tiers`: tiers whose runs it executes; by default all.
    - `settings`: `pools="shop"` replaces the variable `TOCSIN_POOLS`, and likewise for other settings. A setting with
      several values also takes a list.

    Inside a `tocsin.testing.Environment`, it connects to no server, and gives its activities to that environment.

    Raises TypeError or ValueError for an invalid argument.
    """

    def __init__(
        self,
        *,
        workflows: Iterable[Workflow[..., Any]] = (),
        activities: Iterable[object] = (),
        tiers: Iterable[str] = (),
        **settings: Any,
    ) -> None:
        for name in settings.keys() - Settings.model_fields.keys():
            similar = get_close_matches(name, Settings.model_fields, n=1)
            fix = f"Did you mean {similar[0]}?" if similar else "`tocsin help settings` lists the settings."
            raise TypeError(f"Unknown setting {name!r}. {fix}")
        self._catalog = Catalog(workflows, activities)
        self._settings = {name: _joined(name, value) for name, value in settings.items()}
        self._tiers = tuple(map(Tier, tiers)) or tuple(Tier)
        self._app: TocsinApp | None = None
        self._controller: Any = None
        self._is_stopped = False
        self._ready: Future[None] = Future()
        self._ended: asyncio.Future[None] | None = None
        self._host: Host | None = None
        self._is_simulated = False
        self._stop_requested: Future[None] = Future()

    async def __aenter__(self) -> Self:
        """Start, and return when the worker takes runs. Raises WorkerError."""
        if self._ended is not None:
            raise WorkerError("this worker has been started before: create a new one")
        from tocsin.client import substitute  # only this kind of worker needs its dependencies

        self._host = Host()
        if substitute.current is not None:
            (stack := ExitStack()).enter_context(substitute.current.worker(self._catalog, self._host))
            self._ended = asyncio.wrap_future(self._stop_requested)
            self._is_simulated = True
            self._ended.add_done_callback(lambda _: stack.close())
            return self
        ended: Future[None] = Future()
        self._ended, ready = asyncio.wrap_future(ended), asyncio.wrap_future(self._ready)
        work = partial(self._work, self._host, ended)
        threading.Thread(target=Context().run, args=(work,), name="tocsin-worker", daemon=True).start()
        try:
            await asyncio.wait(
                [ready, self._ended], timeout=START_SECONDS, return_when=asyncio.FIRST_COMPLETED
            )
            if self._ended.done():
                self._ended.result()
            elif not ready.done():
                raise WorkerError(f"no start within {START_SECONDS:g} s: {'; '.join(self.problems())}")
        except BaseException:
            self.stop(drain=False)
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        """Drain, and wait for the cleanup of activities. Raises WorkerError if the worker has failed.

        A cancellation aborts the remaining runs, and a second one also ends the wait.
        """
        assert self._ended is not None
        assert self._host is not None
        self.stop()
        try:
            await asyncio.wait([self._ended])
        except asyncio.CancelledError:
            self.stop(drain=False)
            await asyncio.wait([self._ended])
            raise
        finally:
            if self._ended.done():
                await self._host.wait_for_calls()
        self._ended.result()

    async def run(self) -> None:
        """Work until `stop` is called or this call is cancelled, and then drain. Raises WorkerError."""
        async with self:
            assert self._ended is not None
            await asyncio.wait([self._ended])

    def stop(self, *, drain: bool = True) -> None:
        """Ask the worker to end, from any thread. Without `drain`, it interrupts its running activities."""
        self._is_stopped = True
        with suppress(InvalidStateError):  # not the first request
            self._stop_requested.set_result(None)
        if (app := self._app) is not None:
            app.stop()
            if not drain:
                app.abort_drain()

    def problems(self) -> list[str]:
        """Return why the worker cannot take runs now, for a health check; empty if it can."""
        if self._is_simulated and not self._is_stopped:
            return []
        if self._app is None:
            return ["the worker has ended" if self._is_stopped else "the worker has not started yet"]
        return readiness_problems(self._controller, self._app)

    def _work(self, host: Host, ended: Future[None]) -> None:
        """Run the worker of a program, in a context of its own."""
        try:
            from tocsin_tasks import start_checks  # only this kind of worker needs its dependencies

            variables.overrides.set(_as_variables(self._settings))
            self._catalog.apply_to_context()
            app = make_app(load(**self._settings), self._tiers, catalog=self._catalog)
            app.host = host
            start_checks.check(app)
            if self._serve(app):
                raise WorkerError("the worker has failed; its log has the cause")
        except InvalidError as error:
            ended.set_exception(WorkerError(str(error)))
        except BaseException as error:
            ended.set_exception(error)
        else:
            ended.set_result(None)

    def _serve(self, app: TocsinApp) -> int:
        """Consume in this thread until the worker has drained; return an exit code. Raises InvalidError."""
        if app.beat is None:
            import_module("httpx")  # otherwise the first HTTP runs would wait for the import
        app.open_engine()
        app.join_release()
        self._controller = create_controller(app, lambda: self._report_ready(app))
        with ExitStack() as stack:
            if app.settings.metrics:
                announce("worker")
            with suppress(ValueError):  # another worker of this process has these metrics
                REGISTRY.register(metrics := WorkerMetrics(app))
                stack.callback(REGISTRY.unregister, metrics)
            if app.settings.outbox_url and app.beat is None:
                from tocsin_tasks.workflows import outbox_relay

                stack.callback(outbox_relay.start(app.settings))
            self._app = app
            try:
                if not self._is_stopped:
                    self._controller.start()
            finally:
                self._app = None
                self._is_stopped = True
        return int(self._controller.exitcode or app.exit_code or 0)

    def _report_ready(self, app: TocsinApp) -> None:
        log_ready(app)
        self._ready.set_result(None)


def _joined(name: str, value: Any) -> Any:
    """Return a list as the text that the variable of this setting would have."""
    if not isinstance(value, list | tuple | set | frozenset):
        return value
    return (";" if name.endswith("broker_url") else ",").join(map(str, value))


def _as_variables(settings: Mapping[str, Any]) -> dict[str, str]:
    """Return the variables that have the same effect as these arguments."""
    return {f"TOCSIN_{name.upper()}": _as_text(value) for name, value in settings.items()}


def _as_text(value: Any) -> str:
    if isinstance(value, SecretStr):
        return value.get_secret_value()
    return json.dumps(value, default=str) if isinstance(value, dict | bool) else str(value)


def readiness_problems(worker: Any, app: TocsinApp) -> list[str]:
    """Return what the worker needs to work and does not have."""
    has_broker = app.settings.has_broker
    if app.executor is None or (has_broker and getattr(worker, "consumer", None) is None):
        return ["the worker has not started yet"]
    is_connected = not has_broker or worker.consumer.connection
    broker = [] if is_connected else ["the broker does not answer; see TOCSIN_BROKER_URL"]
    if app.acks.refusal:
        broker = [f"the broker refuses this worker: {app.acks.refusal}"]
    starting = [] if app.has_started else ["the worker has not started yet"]
    return [*broker, *app.executor.readiness_problems()] or starting


def log_ready(app: TocsinApp) -> None:
    """Report, in the log and to the probe, that the worker consumes messages."""
    app.has_started = True
    logs.always(worker=app.worker_id)
    logger.info(
        "worker_ready worker=%s tiers=%s pools=%s",
        app.worker_id,
        ",".join(app.tiers),
        ",".join(app.settings.pool_names),
    )
