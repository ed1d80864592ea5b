"""Dev server: all components of tocsin on one machine, under one command.

Start: the children import their modules while the databases start. After the migrations the services start, followed
by the sample jobs and a canary run. The banner is printed when `/readyz` succeeds, the node and the worker are ready
and the canary has succeeded. If any component exits before that, the dev server stops.

Operation: a crashed child is reported with its last lines and restarted after an increasing pause. The dev server
stops if a child crashes too often (`processes.Restarts`) or a database exits. After an edit of a module that the
worker has imported, it drains and is replaced. If the new one cannot start, the dev server waits for the next edit.

Shutdown (SIGINT or SIGTERM): the node and the worker stop first, with DRAIN_SECONDS for current runs, then the API,
the databases and the target. A second signal kills the children immediately; the databases then stop by themselves,
since their supervisors watch this process.

Weakness: there is only one node and one worker. `docker compose up` has several.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from importlib.metadata import version
from pathlib import Path
from typing import Literal

from tocsin.clock import monotonic
from tocsin.security.egress import LOOPBACK
from tocsin_cli.client import Client
from tocsin_cli.dev import console, demo, reloading
from tocsin_cli.dev.console import Banner, Console, activation_script
from tocsin_cli.dev.declared_jobs import declared_jobs, delete_obsolete_jobs
from tocsin_cli.dev.policy import permissions
from tocsin_cli.dev.ports import first_free, url
from tocsin_cli.dev.samples import (
    apply_jobs,
    apply_samples,
    remove_canary,
    sample_workflows,
    start_canary,
)
from tocsin_cli.dev.stores import KEY_VARIABLES, Stores, secret_key
from tocsin_cli.dev.target import Target
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure
from tocsin_cli.processes import (
    CRASH_WINDOW,
    CRASHES,
    Child,
    OutputLine,
    ProcessExit,
    SourceChange,
    StopSignal,
    Supervisor,
)

DRAIN_SECONDS = 5.0
_READY_SECONDS = 60.0
_READY_LINE = re.compile(r"\b(beat|worker)_ready\b")


class StopRequestedError(Exception):
    """Signal received during the start of the dev server."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """Options from the command line."""

    host: str
    port: int
    data: Path | None
    sample: bool
    demo: bool = False
    commands: bool = False
    namespaces: tuple[str, ...] = ()  # of Kubernetes
    celery_app: str = ""
    scheduler: str = ""  # class for the app's beat


class DevServer:
    """Dev server from start to shutdown."""

    def __init__(self, options: Options, console: Console) -> None:
        self._options = options
        self._console = console
        self._supervisor = Supervisor()
        self._events, self._children = self._supervisor.events, self._supervisor.children
        self._ready: set[str] = set()  # names of children
        self._target: Target | None = None
        self._stores = Stores(options.data)
        # Children that log their readiness.
        self._consumers = (
            "beat",
            "worker",
            *["commands"] * options.commands,
            *["celery"] * bool(options.celery_app),
        )
        self._files = ExitStack()
        self._signals = 0
        self._has_started = False
        self._early_edits: list[str] = []  # files that were edited during the start
        self._reload: Literal["draining", "starting", "failed"] | None = None

    def run(self) -> int:
        """Run until a signal arrives, and return the exit code."""
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, self._on_signal)
        try:
            self._start()
            self._serve()
        except StopRequestedError:
            return ExitCode.OK
        except Failure:
            if not self._signals:
                raise
            return ExitCode.OK  # the signal reached the whole process group and caused the failure
        finally:
            self._stop()
        return ExitCode.OK

    def _on_signal(self, number: int, _frame: object) -> None:
        self._signals += 1
        if self._signals == 1:
            self._events.put(StopSignal(number))
            return
        for child in self._children.values():
            child.kill()
        os._exit(ExitCode.INTERRUPTED)

    def _start(self) -> None:
        begin = monotonic()
        options = self._options
        declared = declared_jobs()  # first, so that an error in a module appears immediately
        port = first_free(options.host, options.port)
        self._target = Target(options.host, first_free(options.host, min(port + 10_000, 60_000)))
        self._console.step("starting PostgreSQL and the broker")
        self._stores.start()
        # Set here, because a worker without it restarts itself, and would lose the settings it read from stdin.
        seed = {"PYTHONHASHSEED": os.environ.get("PYTHONHASHSEED") or "0"}
        for name in ("api", *self._consumers):
            self._supervisor.start(
                Child(name, ["-u", "-m", "tocsin_cli.dev.child", name], seed, capture=True)
            )
        self._stores.wait(self._events)
        self._wait_until(self._events.empty, "the databases")
        self._console.step("migrating")
        migrate(self._stores.postgres.url)
        api = url(options.host, port)
        variables = self._settings(api, port)
        if roots := reloading.source_roots(os.environ.get("TOCSIN_WORKFLOWS", "").split(",")):
            self._files.enter_context(reloading.watching(roots, self._events))
        for child in self._children.values():
            child.send(json.dumps(variables).encode() + b"\n")
        self._has_started = True
        self._wait_until(lambda: self._ready.issuperset(self._consumers), "beat and worker")
        self._wait_until(lambda: is_api_ready(api), "the API")
        target = url(options.host, self._target.port)
        with Client(api, timeout=10.0, team="") as client:
            samples = apply_samples(client, target) if options.sample else ()
            apply_jobs(client, declared)
            for message in delete_obsolete_jobs(client, declared, options.data) if options.data else ():
                self._console.info(message)
            self._console.step("waiting for a canary run")
            canary = start_canary(client, target)["runId"]
            self._wait_until(lambda: has_canary_succeeded(client, canary), "a canary run")
            self._console.step(f"canary {canary} succeeded")
            remove_canary(client)
            if options.demo:
                self._console.step("loading the demo data")
                demo.load(client, self._stores.postgres.url, target)
        seconds = monotonic() - begin
        names = ("TOCSIN_DATABASE_URL", "TOCSIN_BROKER_URL", "TOCSIN_HTTP_ALLOW", *KEY_VARIABLES)
        exported = " ".join(f"{name}={shlex.quote(variables[name])}" for name in names if name in variables)
        self._console.step(f"settings for other processes: export {exported}")
        self._console.banner(
            Banner(
                version=version("tocsin"),
                seconds=seconds,
                api=api,
                target=target,
                wanted_port=options.port,
                port=port,
                data=options.data,
                samples=samples,
                celery_app=options.celery_app,
                activation_script=activation_script(),
            )
        )

    def _settings(self, api: str, port: int) -> dict[str, str]:
        modules = ["sample_workflows"] * self._options.sample + [demo.WORKFLOW_MODULE] * self._options.demo
        return {
            "TOCSIN_DATABASE_URL": self._stores.postgres.url,
            "TOCSIN_BROKER_URL": self._stores.broker.url,
            "TOCSIN_API_URL": api,
            **secret_key(self._options.data),
            "TOCSIN_DRAIN_TIMEOUT": str(DRAIN_SECONDS),
            "TOCSIN_API_DRAIN": "0",
            "TOCSIN_HTTP_ALLOW": ",".join(filter(None, (os.environ.get("TOCSIN_HTTP_ALLOW"), LOOPBACK))),
            **(sample_workflows(modules) if modules else {}),
            **self._files.enter_context(permissions(self._options.commands, self._options.namespaces)),
            "host": self._options.host,
            "port": str(port),
            "app": self._options.celery_app,
            "scheduler": self._options.scheduler,
        }

    def _wait_until(self, is_ready: Callable[[], bool], component: str) -> None:
        deadline = monotonic() + _READY_SECONDS
        while not is_ready():
            if monotonic() > deadline:
                raise _failure(f"{component} is not ready after {_READY_SECONDS:.0f} s", self._last_lines())
            match self._supervisor.next_event(0.05):
                case OutputLine(name, line):
                    self._console.forward(name, line)
                    if _READY_LINE.search(line):
                        self._ready.add(name)
                case StopSignal():
                    raise StopRequestedError
                case SourceChange(paths):
                    self._early_edits += paths
                case ProcessExit(name, code):
                    child = self._children.get(name)
                    raise _failure(f"{name} exited during the start (exit code {code})", _tail(child))

    def _serve(self) -> None:
        if self._early_edits:
            self._handle_edit(self._early_edits)
        while True:
            match self._supervisor.next_event():
                case OutputLine("worker", line) if reloading.IMPORTED in line:
                    self._reload_worker(line.partition(reloading.IMPORTED)[2])
                case OutputLine(name, line):
                    self._console.forward(name, line)
                    if (name, self._reload) == ("worker", "starting") and _READY_LINE.search(line):
                        self._reload = None
                        self._console.info("the worker runs the new code")
                case StopSignal():
                    return
                case SourceChange(paths):
                    self._handle_edit(paths)
                case ProcessExit("worker") if self._reload == "draining":
                    self._start_worker()
                case ProcessExit("worker") if self._reload == "starting":
                    self._reload = "failed"
                    self._console.line(
                        "dev", "ERROR", "the worker cannot load the new code; correct it and save again"
                    )
                case ProcessExit(name, code):
                    self._handle_exit(name, code)

    def _handle_edit(self, paths: Sequence[str]) -> None:
        """Ask the worker whether it has imported one of the files. During a reload, any file may be needed."""
        if self._reload is None:
            self._children["worker"].write(json.dumps(paths).encode() + b"\n")
        else:
            self._reload_worker(paths[0])

    def _reload_worker(self, path: str) -> None:
        if self._reload == "draining":
            return
        self._console.info(f"{os.path.relpath(path)} has changed; reloading the worker")
        if self._reload == "failed":
            self._start_worker()
        elif not self._supervisor.restarts.is_pending("worker"):
            self._reload = "draining"
            self._children["worker"].send_signal(signal.SIGTERM)

    def _start_worker(self) -> None:
        self._reload = "starting"
        self._supervisor.start(self._children["worker"])

    def _handle_exit(self, name: str, code: int | None) -> None:
        child = self._children.get(name)
        if child is None:
            raise _failure(f"{name} exited, and the dev server cannot run without it", [])
        pause = self._supervisor.restarts.ended(name, monotonic())
        if pause is None:
            raise _failure(f"{name} crashed {CRASHES} times within {CRASH_WINDOW:.0f} s", _tail(child))
        for line in _tail(child):
            self._console.line(name, "ERROR", line)
        self._console.line("dev", "WARNING", f"{name} exited (exit code {code}); restarting in {pause:g} s")

    def _last_lines(self) -> list[str]:
        return [f"{name}: {line}" for name, child in self._children.items() for line in _tail(child)[-5:]]

    def _stop(self) -> None:
        if self._signals and self._has_started:
            self._console.info("stopping; press Ctrl-C again to kill")
        consumers = [self._children[name] for name in self._consumers if name in self._children]
        for child in consumers:
            child.send_signal(signal.SIGTERM)
        deadline = monotonic() + (DRAIN_SECONDS + 1.0 if self._has_started else 0.0)
        for child in consumers:
            child.wait(deadline - monotonic())
        if api := self._children.get("api"):
            api.send_signal(signal.SIGTERM)
            api.wait(2.0 if self._has_started else 0.0)
        if self._has_started:
            self._console.info(console.since_start(self._stores.postgres))
        self._stores.stop()
        self._files.close()
        if self._target is not None:
            self._target.stop()


def _tail(child: Child | None) -> list[str]:
    return list(child.last_lines) if child else []


def _failure(message: str, lines: list[str]) -> Failure:
    return Failure(
        message,
        exit_code=ExitCode.UNREACHABLE,
        code="dev_failed",
        problems=lines,
        fix="check the lines above, or start again with --verbose to see the complete logs",
    )


def migrate(database_url: str) -> None:
    """Migrate the database to the latest schema."""
    from tocsin.store.schema.migrate import upgrade

    upgrade(database_url)


def is_api_ready(api: str) -> bool:
    """Return whether the API is ready."""
    try:
        with Client(api, timeout=5.0, team="") as client:
            client.get("/readyz")
    except Failure:
        return False
    return True


def has_canary_succeeded(client: Client, run_id: str) -> bool:
    """Return whether the canary run has succeeded. Raises Failure if it has another outcome."""
    run = client.get(f"/runs/{run_id}")
    if run["status"] in {"failed", "cancelled", "skipped"}:
        raise Failure(
            f"the canary run has status {run['status']}: {run.get('error') or run.get('reason')}",
            exit_code=ExitCode.UNREACHABLE,
            code="canary_failed",
            fix="start again with --verbose and check the worker's log",
        )
    return bool(run["status"] == "succeeded")
