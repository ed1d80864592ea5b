"""`tocsin workflow`: start, signal, query and manage workflows."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import quote

import typer

from tocsin_cli.client import Client
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, note, usage
from tocsin_cli.options import (
    Format,
    From,
    Limit,
    Output,
    Reason,
    Server,
    Time,
    TimeMode,
    Timeout,
    To,
    Wait,
    command_group,
    range_of,
)
from tocsin_cli.views.emit import Columns, emit, table_of
from tocsin_cli.views.times import Clock

app = command_group("Start, signal, query, pause, cancel and inspect workflows.")
WorkflowArgument = Annotated[
    str,
    typer.Argument(
        metavar="WORKFLOW", help="ID of a workflow, such as order-7 (child: order-7/3), or of a run."
    ),
]
Name = Annotated[str, typer.Argument(metavar="NAME", help="Name of the handler function.")]
Arguments = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[ARG]...",
        help="Arguments as JSON or plain text: 7 '{\"a\": 1}' order-7.",
        show_default=False,
    ),
]
Modules = Annotated[
    list[str],
    typer.Option(
        "--module", "-m", metavar="MODULE", help="Module with the workflows, such as shop.orders. Repeatable."
    ),
]
MaxAttempts = Annotated[
    int | None,
    typer.Option("--max-attempts", min=1, help="Maximum number of attempts; a failed workflow starts again."),
]
WorkflowTimeout = Annotated[
    str | None,
    typer.Option("--workflow-timeout", metavar="TIME", help="Time limit of the whole workflow, such as 2h."),
]
Pool = Annotated[str | None, typer.Option("--pool", help="Pool of workers that execute it.")]
Concurrency = Annotated[
    int | None,
    typer.Option("--concurrency", min=1, help="Maximum concurrent runs of the function, or of the key."),
]
PerMinute = Annotated[
    int | None,
    typer.Option("--per-minute", min=1, help="Maximum starts per minute of the function, or of the key."),
]
ConcurrencyKey = Annotated[
    str | None,
    typer.Option("--concurrency-key", metavar="KEY", help="Share these limits with others of this key."),
]
IfRunning = Annotated[
    str, typer.Option("--if-running", help="If the ID is already running: fail, use or terminate.")
]
IfEnded = Annotated[
    str,
    typer.Option(
        "--if-ended", help="If the ID has ended: start, failed (start only after a failure) or refuse."
    ),
]
SignalName = Annotated[
    str | None, typer.Option("--signal", metavar="NAME", help="Send this signal with the start.")
]
SignalArguments = Annotated[
    list[str] | None,
    typer.Option("--signal-arg", metavar="ARG", help="Argument of the signal. Repeatable."),
]
UpdateName = Annotated[
    str | None,
    typer.Option("--update", metavar="NAME", help="Send this update with the start, and print its answer."),
]
UpdateArguments = Annotated[
    list[str] | None,
    typer.Option("--update-arg", metavar="ARG", help="Argument of the update. Repeatable."),
]
_PAGE_SIZE = 1000
_ANSWER_SECONDS = 10


def _path(workflow: str, suffix: str = "") -> str:
    return f"/workflows/{quote(workflow, safe='')}{suffix}"


@app.command("start")
def start(
    workflow: Annotated[
        str, typer.Argument(metavar="FUNCTION", help="Workflow function, as `module.function`.")
    ],
    args: Arguments = None,
    workflow_id: Annotated[
        str | None, typer.Option("--id", help="Workflow ID; generated if omitted.")
    ] = None,
    if_running: IfRunning = "fail",
    if_ended: IfEnded = "start",
    signal: SignalName = None,
    signal_args: SignalArguments = None,
    update: UpdateName = None,
    update_args: UpdateArguments = None,
    max_attempts: MaxAttempts = None,
    workflow_timeout: WorkflowTimeout = None,
    pool: Pool = None,
    concurrency: Concurrency = None,
    per_minute: PerMinute = None,
    concurrency_key: ConcurrencyKey = None,
    wait: Wait = False,
    timeout: Timeout = None,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
) -> int:
    """Start a workflow."""
    from tocsin_cli.commands.run import show_result
    from tocsin_cli.workflow_arguments import decrypt, first_messages, values

    body: dict[str, Any] = {"workflow": workflow, "args": values(args)}
    body |= {"ifRunning": if_running, "ifEnded": if_ended} | ({"id": workflow_id} if workflow_id else {})
    body |= {} if max_attempts is None else {"retryPolicy": {"maxAttempts": max_attempts}}
    body |= {} if workflow_timeout is None else {"timeout": workflow_timeout}
    limit = {"max": concurrency, "perMinute": per_minute, "key": concurrency_key}
    body |= ({"pool": pool} if pool else {}) | ({"concurrency": limit} if any(limit.values()) else {})
    body |= first_messages(signal=(signal, signal_args), update=(update, update_args))
    with Client(server) as client:
        run = client.post("/workflows", body)
        note(f"started workflow {run['jobName']}, run {run['runId']}")
        if update is not None:
            _print_answer(client, workflow=run["jobName"], request=run)
        code = show_result(client, run, wait=wait, timeout=timeout, output=output, time=time)
        if wait and code == ExitCode.OK:
            result = decrypt(json.loads(client.get(_path(run["runId"]))["output"]["text"]))
            note(f"result: {json.dumps(result, ensure_ascii=False)}")
        return code


def _decode_output(run: dict[str, Any]) -> dict[str, Any]:
    """Return the run with its output decoded, if a codec is configured."""
    from tocsin.client.payloads import opened
    from tocsin_cli.workflow_arguments import add_working_directory

    add_working_directory()
    return opened(run)


@app.command("list")
def list_workflows(
    function: Annotated[str | None, typer.Option("--function", help="Workflows of this function.")] = None,
    parent: Annotated[
        str | None,
        typer.Option("--parent", metavar="WORKFLOW", help="Child workflows of this workflow."),
    ] = None,
    status: Annotated[
        str | None,
        typer.Option(
            "--status", help="Workflows with these statuses, separated by commas: failed,scheduled."
        ),
    ] = None,
    label: Annotated[
        list[str] | None, typer.Option("--label", metavar="KEY=VALUE", help="Workflows with this label.")
    ] = None,
    limit: Limit = 50,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
) -> None:
    """List workflows, newest first."""
    with Client(server) as client:
        workflows = list(
            client.items(
                "/workflows", limit, workflow=function, parent=parent, status=status, label=label or None
            )
        )
    columns: Columns = {
        "WORKFLOW": "workflowId", "FUNCTION": "workflow", "STATUS": "status",
        "STARTED": Clock(mode=time, now=client.now).column("startedAt"),
        "REASON": lambda item: item["error"] or item["reason"], "RUN": "runId",
    }  # fmt: skip
    emit(workflows, output, name="runId", table=table_of(columns, wide=("RUN",)))


@app.command("get")
def get(
    workflow: WorkflowArgument,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
) -> None:
    """Show the run of a workflow; `-o yaml` includes its result."""
    from tocsin_cli.commands.run import show

    with Client(server) as client:
        show([_decode_output(client.get(_path(workflow)))], client, output, time, single=True)


@app.command("history")
def history(
    workflow: WorkflowArgument,
    output: Output = Format.TABLE,
    time: Time = TimeMode.ISO,
    server: Server = None,
) -> None:
    """Show the history of a workflow. `tocsin workflow replay` accepts the output of `-o jsonl`."""
    from tocsin_cli.views.runs import history_table, last_traceback

    with Client(server) as client:
        events = _events(client, workflow)
        emit(events, output, name="number", table=history_table(Clock(mode=time, now=client.now)))
    if output in {Format.TABLE, Format.WIDE}:
        print(last_traceback([event["data"] for event in events if event["kind"] == "failed"]), end="")


def _events(client: Client, workflow: str) -> list[dict[str, Any]]:
    from tocsin.workflows.codec import each
    from tocsin_cli.workflow_arguments import codec

    events: list[dict[str, Any]] = []
    while True:
        after = events[-1]["number"] if events else 0
        page = client.get(_path(workflow, "/history"), after=after, limit=_PAGE_SIZE)["items"]
        events += [{**event, "data": each(event["data"], codec().open)} for event in page]
        if len(page) < _PAGE_SIZE:
            return events


@app.command("timeline")
def timeline(
    workflow: WorkflowArgument,
    status: Annotated[
        str | None, typer.Option("--status", help="Only this status: running, succeeded or failed.")
    ] = None,
    start: From = None,
    end: To = None,
    limit: Limit = 200,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
) -> None:
    """List the activities, child workflows and timers of a workflow, oldest first."""
    from tocsin_cli.views.runs import timeline_table

    spans: list[dict[str, Any]] = []
    after: int | None = 0
    with Client(server) as client:
        while after is not None and len(spans) < limit:
            page = client.get(
                _path(workflow, "/timeline"), status=status, after=after, **range_of(start, end)
            )
            spans += page["items"]
            after = page["next"]
    emit(spans[:limit], output, name="event", table=timeline_table(Clock(mode=time, now=client.now)))
    if after is not None or len(spans) > limit:
        note(f"showing the first {limit}; use --limit to see more")


@app.command("signal")
def signal(workflow: WorkflowArgument, name: Name, args: Arguments = None, server: Server = None) -> None:
    """Send a signal to a workflow."""
    from tocsin_cli.workflow_arguments import message

    with Client(server) as client:
        client.post(_path(workflow, "/signal"), message(name, args))
    note(f"signal sent to {workflow}")


@app.command("query")
def query(workflow: WorkflowArgument, name: Name, args: Arguments = None, server: Server = None) -> None:
    """Query the state of a workflow, and print the answer as JSON."""
    _ask(server, workflow, "query", name, args)


@app.command("update")
def update(
    workflow: WorkflowArgument,
    name: Name,
    args: Arguments = None,
    update_id: Annotated[
        str | None,
        typer.Option("--id", help="ID of the update. With the same ID again, only its answer is printed."),
    ] = None,
    server: Server = None,
) -> None:
    """Send an update to a workflow, and print its answer as JSON."""
    _ask(server, workflow, "update", name, args, {"id": update_id} if update_id else None)


@app.command("stack")
def stack(workflow: WorkflowArgument, server: Server = None) -> None:
    """Show the lines of code at which a workflow is waiting."""
    _ask(server, workflow, "query", "stack", None)


def _ask(
    server: str | None,
    workflow: str,
    kind: str,
    name: str,
    args: list[str] | None,
    fields: dict[str, str] | None = None,
) -> None:
    from tocsin_cli.workflow_arguments import message

    with Client(server) as client:
        request = client.post(_path(workflow, f"/{kind}"), message(name, args) | (fields or {}))
        _print_answer(client, workflow, request)


def _print_answer(client: Client, workflow: str, request: dict[str, Any]) -> None:
    """Print the answer as JSON. Raises Failure if it does not arrive in time, or if the update was rejected."""
    from tocsin_cli.workflow_arguments import decrypt

    path = _path(request["runId"], f"/answers/{request['answerId']}")
    answer = client.get(path, waitSec=_ANSWER_SECONDS)
    run = None if answer["come"] else client.get(_path(request["runId"]))
    if run is not None:
        fix = "start a worker that has this workflow's module in TOCSIN_WORKFLOWS"
        if run["reason"] == "paused":
            fix = f"resume the paused workflow with `tocsin workflow resume {workflow}`"
        elif run["error"]:
            fix = f"fix the error that blocks the workflow: {run['error']}"
        raise Failure(
            f"no answer within {_ANSWER_SECONDS} s; an update may still take effect, and repeating the command with "
            f"--id {request['answerId']} prints its answer",
            exit_code=ExitCode.TIMEOUT,
            code="no_answer",
            where=workflow,
            fix=fix,
        )
    if answer["error"]:
        raise Failure(
            answer["error"],
            exit_code=ExitCode.NO,
            code="refused",
            where=workflow,
            fix="correct the request and send it again",
        )
    print(json.dumps(decrypt(answer["result"]), ensure_ascii=False, indent=2))


@app.command("cancel")
def cancel(workflow: WorkflowArgument, reason: Reason = None, server: Server = None) -> None:
    """Request cancellation of a workflow. Its code may clean up first."""
    _change(server, workflow, "cancel", {"reason": reason} if reason else {}, "cancellation requested:")


@app.command("terminate")
def terminate(workflow: WorkflowArgument, reason: Reason = None, server: Server = None) -> None:
    """Terminate a workflow immediately, without cleanup by its code."""
    _change(server, workflow, "terminate", {"reason": reason} if reason else {}, "terminated")


@app.command("pause")
def pause(workflow: WorkflowArgument, reason: Reason = None, server: Server = None) -> None:
    """Pause a workflow before its next workflow task."""
    _change(server, workflow, "pause", {"reason": reason} if reason else {}, "paused")


@app.command("resume")
def resume(workflow: WorkflowArgument, server: Server = None) -> None:
    """Resume a paused workflow."""
    _change(server, workflow, "resume", {}, "resumed")


@app.command("reset")
def reset(
    workflow: WorkflowArgument,
    event: Annotated[
        int | None,
        typer.Option(
            "--event", min=2, help="Resume just before this history event; default: after the failure."
        ),
    ] = None,
    reason: Reason = None,
    server: Server = None,
) -> None:
    """Continue a workflow after its failure, without repeating finished work. It gets a new run; the old one ends."""
    body: dict[str, Any] = {"event": event, "reason": reason}
    parameters = {name: value for name, value in body.items() if value is not None}
    run = _change(server, workflow, "reset", parameters, "reset")
    print(run["runId"])


def _change(server: str | None, workflow: str, verb: str, body: dict[str, Any], message: str) -> Any:
    with Client(server) as client:
        run = client.post(_path(workflow, f"/{verb}"), body)
    note(f"{message} {workflow}")
    return run


@app.command("replay")
def replay(
    history: Annotated[
        str,
        typer.Argument(
            metavar="WORKFLOW|FILE", help="ID of a workflow, or a file written by `history -o jsonl`."
        ),
    ],
    module: Modules,
    server: Server = None,
) -> None:
    """Check the local code against a workflow's history."""
    from tocsin_cli.workflow_code import import_modules, replay_events

    import_modules(module)
    if Path(history).is_file():
        try:
            events = [json.loads(line) for line in Path(history).read_text().splitlines() if line.strip()]
        except ValueError:
            raise usage(
                f"{history} is not a workflow history",
                "create one with `tocsin workflow history ID -o jsonl`",
            ) from None
    else:
        with Client(server) as client:
            events = _events(client, history)
    print(f"{replay_events(events)}: the code is compatible with all {len(events)} events")


@app.command("lint")
def lint(module: Modules) -> int:
    """Find nondeterministic code in workflows, such as clocks and network access, and unresolved annotations."""
    from tocsin_cli.workflow_code import find_unsafe_code, import_modules

    if not module:
        raise usage("no module given", "pass one: tocsin workflow lint -m shop.orders")
    import_modules(module)
    findings = find_unsafe_code()
    for finding in findings:
        print(finding)
    return ExitCode.NO if findings else ExitCode.OK
