"""Commands that run components: `api` and `beat`, and `serve` and `dev` for all of them on one machine.

Any number of nodes (`tocsin beat`) share the partitions.
"""

from __future__ import annotations

import logging
from enum import StrEnum
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated, Literal

import typer

from tocsin.telemetry import logs
from tocsin_cli.failures import usage
from tocsin_cli.options import command_group
from tocsin_cli.services import await_schema, check_databases, is_loopback, settings_or_fail

app = command_group()


@app.command()
def api(
    host: Annotated[str, typer.Option("--host", help="Address to listen on.")] = "127.0.0.1",
    port: Annotated[int, typer.Option("--port", min=0, max=65_535, help="Port to listen on.")] = 7420,
    processes: Annotated[
        int,
        typer.Option("--processes", min=1, max=256, help="Number of API processes, which share the port."),
    ] = 1,
    shared: Annotated[bool, typer.Option("--shared-port", hidden=True)] = False,
    part: Annotated[list[str] | None, typer.Option("--part", hidden=True)] = None,
) -> int:
    """Run the API server until it receives a signal."""
    logs.configure()
    settings = settings_or_fail()
    if not settings.auth and not is_loopback(host):
        raise usage(
            f"{host} is reachable from other machines, but authentication is not configured",
            "set TOCSIN_AUTH=token and create a token with `tocsin token create --here`, or set TOCSIN_AUTH=off",
        )
    check_databases(settings)
    from tocsin_api import server

    if processes == 1:
        parts = dict(item.split("=", 1) for item in part or ())
        return server.run(settings, host, port, shared=shared, parts=parts)
    from tocsin_cli.processes import run_processes

    with server.shared_port(host, port) as port, TemporaryDirectory(prefix="tocsin-metrics-") as metrics:
        arguments = ["api", f"--host={host}", f"--port={port}", "--shared-port"]
        return run_processes(processes, arguments, PROMETHEUS_MULTIPROC_DIR=metrics)


@app.command()
def beat() -> int:
    """Run a scheduler node until it receives a signal."""
    logs.configure()
    settings = settings_or_fail()
    await_schema(settings)
    from beatshard.node import run

    return int(run(settings))


@app.command()
def serve(
    host: Annotated[str, typer.Option("--host", help="Address to listen on.")] = "127.0.0.1",
    port: Annotated[int, typer.Option("--port", min=1, max=65_535, help="Port to listen on.")] = 7420,
    workers: Annotated[
        int, typer.Option("--workers", min=0, max=256, help="Number of worker processes.")
    ] = 1,
    celery_app: Annotated[
        str, typer.Option("-A", "--app", metavar="APP", help="Also run the beat of this Celery app.")
    ] = "",
    scheduler: Annotated[
        Literal["beatshard.Scheduler", "beatshard.DjangoScheduler"],
        typer.Option("-S", "--scheduler", help="Scheduler class of the app's beat."),
    ] = "beatshard.Scheduler",
) -> int:
    """Run the API, a scheduler node and workers for production. Needs only TOCSIN_DATABASE_URL."""
    logs.configure()
    from tocsin_cli import serving

    return serving.serve(host, port, workers, celery_app, scheduler)


class LogFormat(StrEnum):
    """Format of the log."""

    TEXT = "text"
    JSON = "json"


@app.command()
def dev(
    port: Annotated[
        int,
        typer.Option(
            "--port", min=1, max=55_000, help="Port of the API; if it is in use, the next free one."
        ),
    ] = 7420,
    host: Annotated[str, typer.Option("--host", help="Loopback address to listen on.")] = "127.0.0.1",
    data: Annotated[
        Path | None, typer.Option("--data", metavar="DIR", help="Store jobs and history in this directory.")
    ] = None,
    celery_app: Annotated[
        str, typer.Option("-A", "--app", metavar="APP", help="Also run the beat of this Celery app.")
    ] = "",
    scheduler: Annotated[
        Literal["beatshard.Scheduler", "beatshard.DjangoScheduler"],
        typer.Option("-S", "--scheduler", help="Scheduler class of the app's beat."),
    ] = "beatshard.Scheduler",
    sample: Annotated[
        bool | None,
        typer.Option("--sample/--no-sample", help="Create the sample jobs. Default: yes, except with -A."),
    ] = None,
    demo: Annotated[
        bool,
        typer.Option("--demo", help="Also create a shop's jobs and workflows, with history and failures."),
    ] = False,
    commands: Annotated[
        bool, typer.Option("--commands", help="Also execute commands, as the current user.")
    ] = False,
    namespace: Annotated[
        list[str] | None,
        typer.Option(
            "--kubernetes-namespace",
            metavar="NAME",
            help="Allow Kubernetes Jobs in this namespace. Repeatable.",
        ),
    ] = None,
    log_format: Annotated[
        LogFormat, typer.Option("--log-format", help="Log format: text or json.")
    ] = LogFormat.TEXT,
    verbose: Annotated[
        bool, typer.Option("--verbose", help="Show the complete logs of all components.")
    ] = False,
) -> int:
    """Run all components on this machine, for development: databases, API, a scheduler node and a worker."""
    from tocsin_cli.dev.console import Console
    from tocsin_cli.dev.ports import loopback
    from tocsin_cli.dev.server import DRAIN_SECONDS, DevServer, Options
    from tocsin_cli.services import settings_or_fail

    logging.getLogger("tocsin.config").setLevel(logging.ERROR)  # the API process warns about unknown settings
    # Validate the settings once instead of in each component. The three given here are always set by `tocsin dev`.
    settings = settings_or_fail(
        database_url="postgresql://localhost/dev", broker_url="redis://localhost", drain_timeout=DRAIN_SECONDS
    )
    if namespace and not settings.kubernetes_url:
        raise usage(
            "--kubernetes-namespace needs TOCSIN_KUBERNETES_URL",
            "start `kubectl proxy`, and set TOCSIN_KUBERNETES_URL=http://127.0.0.1:8001",
        )
    if scheduler != "beatshard.Scheduler" and not celery_app:
        raise usage("--scheduler needs a Celery app", f"name it: tocsin dev -A proj -S {scheduler}")
    address = loopback(host)
    options = Options(
        host=address,
        port=port,
        data=data.resolve() if data else None,
        sample=not celery_app if sample is None else sample,
        celery_app=celery_app,
        scheduler=scheduler,
        demo=demo,
        commands=commands,
        namespaces=tuple(namespace or ()),
    )
    return DevServer(options, Console(verbose=verbose, as_json=log_format is LogFormat.JSON)).run()
