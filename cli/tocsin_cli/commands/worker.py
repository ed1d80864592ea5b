"""`tocsin worker`: run workers, and list, cordon or drain running ones."""

from __future__ import annotations

from typing import Annotated
from urllib.parse import quote

import typer

from tocsin.model.status import Duty, Tier
from tocsin.telemetry import logs
from tocsin_cli.client import Client
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, note
from tocsin_cli.options import Format, Output, ResultOutput, Server, Time, TimeMode, command_group
from tocsin_cli.services import await_schema, settings_or_fail
from tocsin_cli.views.emit import Columns, Table, emit, emit_result, table_of
from tocsin_cli.views.times import Clock

app = command_group()


@app.callback(invoke_without_command=True)
def worker(
    context: typer.Context,
    tier: Annotated[
        list[Tier] | None,
        typer.Option("--tier", help="Process only this tier; default: all tiers. Repeatable."),
    ] = None,
    pool: Annotated[
        list[str] | None,
        typer.Option("--pool", help="Process this pool instead of TOCSIN_POOLS. Repeatable."),
    ] = None,
    processes: Annotated[
        int,
        typer.Option(
            "--processes",
            min=1,
            max=256,
            help="Number of worker processes, each with TOCSIN_WORKER_SLOTS slots.",
        ),
    ] = 1,
    commands: Annotated[
        bool,
        typer.Option("--commands", help="Execute the commands that the policy allows, and no other tasks."),
    ] = False,
) -> int:
    """Run a worker until it receives a signal, or manage running workers."""
    if context.invoked_subcommand is not None:
        return 0
    logs.configure()
    settings = settings_or_fail(
        **({"pools": ",".join(pool)} if pool else {}), **({"commands": True} if commands else {})
    )
    if settings.workflow_modules:
        from tocsin_tasks.workflows import hash_seed

        hash_seed.share()
    await_schema(settings)
    if processes > 1:
        from tocsin_cli.processes import run_processes

        options = [f"--tier={value}" for value in tier or ()] + [f"--pool={value}" for value in pool or ()]
        return run_processes(processes, ["worker", *options, *["--commands"] * commands])
    from tocsin_tasks.process import run

    return int(run(settings, tiers=tuple(tier or Tier)))


@app.command("list")
def list_workers(
    output: Output = Format.TABLE, time: Time = TimeMode.RELATIVE, server: Server = None
) -> None:
    """List running workers, with their pools, their release and the hosts that they cannot reach."""

    with Client(server) as client:
        workers = client.get("/workers")["items"]
        emit(workers, output, name="workerId", table=_table(Clock(mode=time, now=client.now)))


Workers = Annotated[
    list[str], typer.Argument(metavar="WORKER...", help="Worker IDs from `tocsin worker list`.")
]


@app.command("cordon")
def cordon(worker: Workers, output: ResultOutput = None, server: Server = None) -> None:
    """Stop accepting new runs. Current runs continue."""
    _set_duty(worker, Duty.CORDONED, output, server)


@app.command("uncordon")
def uncordon(worker: Workers, output: ResultOutput = None, server: Server = None) -> None:
    """Start accepting runs again."""
    _set_duty(worker, Duty.SERVING, output, server)


@app.command("drain")
def drain(worker: Workers, output: ResultOutput = None, server: Server = None) -> None:
    """Stop accepting new runs, and exit after the current ones."""
    _set_duty(worker, Duty.DRAINING, output, server)


def _set_duty(workers: list[str], duty: Duty, output: Format | None, server: str | None) -> None:
    states = []
    with Client(server) as client:
        for worker in workers:
            try:
                state = client.put(f"/workers/{quote(worker, safe='')}/duty", {"duty": duty})
            except Failure as failure:
                if failure.exit_code is ExitCode.NOT_FOUND:
                    failure.fix = "use an ID from `tocsin worker list`"
                raise
            note(f"{worker} will be {duty} at its next heartbeat; current runs: {state['running']}")
            states.append(state)
    emit_result(states, output, name="workerId")


def _table(clock: Clock) -> Table:
    columns: Columns = {
        "ID": "workerId",
        "TIERS": lambda worker: ",".join(worker["tiers"]),
        "POOLS": lambda worker: ",".join(worker.get("pools", ())),
        "RELEASE": lambda worker: worker.get("release"),
        "TEAMS": lambda worker: ",".join(worker.get("teams", ())) or "all",
        "STATE": "duty",
        "RUNNING": "running",
        "SLOTS": "slots",
        "STARTED": clock.column("startedAt"),
        "UNREACHABLE HOSTS": lambda worker: ", ".join(worker["hostsDown"]),
    }
    return table_of(columns)
