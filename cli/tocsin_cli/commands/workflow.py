"""`tocsin workflow`: start, signal, query and manage workflows."""

from __future__ import annotations

import json
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Annotated, Any, Literal
from urllib.parse import quote

import typer

from tocsin_cli import batch_actions, repairs, terminal
from tocsin_cli.client import Client
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, note, usage
from tocsin_cli.job_zones import run_clock
from tocsin_cli.options import (
    DetailOutput,
    Format,
    From,
    Limit,
    Output,
    Reason,
    Server,
    Team,
    Time,
    TimeMode,
    Timeout,
    To,
    Wait,
    Yes,
    command_group,
    option_group,
    range_of,
)
from tocsin_cli.views.emit import emit, table_of
from tocsin_cli.views.tables import clean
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
Delay = Annotated[
    str | None, typer.Option("--delay", metavar="TIME", help="Start after this time, such as 10m.")
]
Context = Annotated[
    list[str] | None,
    typer.Option("--context", metavar="KEY=VALUE", help="Text that its code and hooks can read. Repeatable."),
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
ChangeOutput = Annotated[
    Format | None, typer.Option("-o", "--output", help="Print the result in this format.")
]
AnswerOutput = Annotated[
    Format, typer.Option("-o", "--output", help="Format of the answer: json, jsonl or yaml.")
]
_ANSWER_SECONDS = 10


def _path(client: Client, workflow: str, suffix: str = "") -> str:
    return f"/workflows/{quote(client.run_id(workflow), safe='')}{suffix}"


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
    delay: Delay = None,
    context: Context = None,
    wait: Wait = False,
    timeout: Timeout = None,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
) -> int:
    """Start a workflow."""
    from tocsin_cli.commands.run import show_result
    from tocsin_cli.watching import warn_if_unserved
    from tocsin_cli.workflow_arguments import context_of, decrypt, first_messages, values

    body: dict[str, Any] = {"workflow": workflow, "args": values(args)}
    body |= {"ifRunning": if_running, "ifEnded": if_ended} | ({"id": workflow_id} if workflow_id else {})
    body |= {} if max_attempts is None else {"retryPolicy": {"maxAttempts": max_attempts}}
    body |= {} if workflow_timeout is None else {"timeout": workflow_timeout}
    body |= {} if delay is None else {"delay": delay}
    limit = {"max": concurrency, "perMinute": per_minute, "key": concurrency_key}
    body |= {"concurrency": limit} if any(value is not None for value in limit.values()) else {}
    body |= {"pool": pool} if pool else {}
    body |= {"context": context_of(context)} if context else {}
    body |= first_messages(signal=(signal, signal_args), update=(update, update_args))
    with Client(server) as client:
        run = client.post("/workflows", body)
        note(f"started workflow {run['jobName']}, run {run['runId']}")
        for warning in run.get("warnings", ()):
            terminal.print_warning(warning)
        if update is not None:
            _print_answer(client, workflow=run["jobName"], request=run)
        elif not wait and delay is None:
            warn_if_unserved(client, run)
        code = show_result(client, run, wait=wait, timeout=timeout, output=output, time=time)
        if wait and code == ExitCode.OK:
            result = decrypt(json.loads(client.get(_path(client, run["runId"]))["output"]["text"]))
            note(f"result: {json.dumps(result, ensure_ascii=False)}")
        return code


def _decode_output(run: dict[str, Any]) -> dict[str, Any]:
    """Return the run with its output decoded, if a codec is configured."""
    from tocsin.client.payloads import opened
    from tocsin_cli.workflow_arguments import add_working_directory

    add_working_directory()
    return opened(run)


def workflow_filter(
    function: Annotated[str | None, typer.Option("--function", help="Workflows of this function.")] = None,
    parent: Annotated[
        str | None,
        typer.Option("--parent", metavar="WORKFLOW", help="Child workflows of this workflow."),
    ] = None,
    stuck: Annotated[
        bool,
        typer.Option(
            "--stuck", help="Live workflows whose activity keeps failing, or that no worker can execute."
        ),
    ] = False,
    cause: Annotated[
        str | None,
        typer.Option("--cause", help="Stuck workflows with this cause, as `tocsin status` shows it."),
    ] = None,
    search: Annotated[
        str | None, typer.Option("--search", metavar="TEXT", help="Workflows whose ID contains this text.")
    ] = None,
    label: Annotated[
        list[str] | None, typer.Option("--label", metavar="KEY=VALUE", help="Workflows with this label.")
    ] = None,
    release: Annotated[str | None, typer.Option("--release", help="Workflows of this release.")] = None,
    start: From = None,
    end: To = None,
) -> dict[str, Any]:
    """Return the options that select workflows as query parameters of GET /workflows."""
    values: dict[str, Any] = {
        "workflow": function,
        "parent": parent,
        "stuck": stuck and "true",
        "cause": cause,
        "search": search,
    }
    values |= {"label": label, "release": release, **range_of(start, end)}
    return {name: value for name, value in values.items() if value}


def _resolved(client: Client, filters: dict[str, Any]) -> dict[str, Any]:
    """Return the filters with the full ID of a parent that is given as a short run ID."""
    return filters | ({"parent": client.run_id(filters["parent"])} if "parent" in filters else {})


@app.command("list")
@option_group("filters", workflow_filter)
def list_workflows(
    *,
    status: Annotated[
        str | None,
        typer.Option(
            "--status",
            help="Comma-separated statuses: running (all live workflows), waiting, paused, succeeded, failed, "
            "cancelled.",
        ),
    ] = None,
    filters: dict[str, Any],
    limit: Limit = 50,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """List workflows with what each waits for, newest first."""
    from tocsin.model.status import LIVE
    from tocsin_cli.views.workflows import status_of, workflow_table

    statuses = status.split(",") if status else []
    # The API filters by the status of the run, which does not show that a workflow is queued or paused.
    is_narrowed = "running" not in statuses and bool({"waiting", "paused"}.intersection(statuses))
    run_statuses = {*statuses, *LIVE} - {"paused"} if is_narrowed or "running" in statuses else statuses
    with Client(server, team=team) as client:
        filters = _resolved(client, filters) | {"status": ",".join(sorted(run_statuses)) or None}
        items = client.items("/workflows", None if is_narrowed else limit, **filters)
        if is_narrowed:
            items = (item for item in items if {item["status"], status_of(item, item)}.intersection(statuses))
        workflows = list(islice(items, limit))
        emit(workflows, output, name="runId", table=workflow_table(run_clock(client, time)))


@app.command("get")
def get(
    workflow: WorkflowArgument,
    output: DetailOutput = None,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """Show a workflow: input, result or error, what it waits for and in which line, and its pending activities."""
    from tocsin_cli.commands.run import show
    from tocsin_cli.views.details import print_details
    from tocsin_cli.views.workflows import workflow_details

    with Client(server, team=team) as client:
        run = _decode_output(client.get(_path(client, workflow)))
        description = _description(client, run["runId"])
        if output is None:
            link = client.link(f"runs/{run['runId']}")
            print_details(workflow_details(run, description, run_clock(client, time), link))
        else:
            show([run | {"description": description}], client, output, time, single=True)


def _description(client: Client, workflow: str) -> dict[str, Any]:
    """Return the description with the values decrypted that the codec can read."""
    from tocsin.errors import TocsinError
    from tocsin.workflows.codec import each
    from tocsin_cli.workflow_arguments import codec

    def opened(value: Any) -> Any:
        try:
            return codec().open(value)
        except TocsinError:
            return value

    description = client.get(_path(client, workflow, "/description"))
    call = each({name: description[name] for name in ("args", "kwargs")}, opened)
    lists = {name: [each(item, opened) for item in description[name]] for name in ("pending", "messages")}
    lists["pending"] = [
        item | {"heartbeatDetails": opened(item.get("heartbeatDetails"))} for item in lists["pending"]
    ]
    origin = description.get("origin") and each(description["origin"], opened)
    return {**description, **call, **lists, "origin": origin}


@app.command("history")
def history(
    workflow: WorkflowArgument,
    output: Output = Format.TABLE,
    time: Time = TimeMode.ISO,
    server: Server = None,
    team: Team = None,
) -> None:
    """Show the history of a workflow. `tocsin workflow replay` accepts the output of `-o jsonl`."""
    from tocsin_cli.views.runs import history_table, last_traceback

    with Client(server, team=team) as client:
        events = _events(client, workflow)
        emit(events, output, name="number", table=history_table(Clock(mode=time, now=client.now)))
    if output in {Format.TABLE, Format.WIDE}:
        print(last_traceback([event["data"] for event in events if event["kind"] == "failed"]), end="")


def _events(client: Client, workflow: str) -> list[dict[str, Any]]:
    from tocsin_cli.workflow_code import decrypted, read_events

    return decrypted(read_events(client, _path(client, workflow, "/history")))


@app.command("timeline")
def timeline(
    workflow: WorkflowArgument,
    status: Annotated[
        str | None,
        typer.Option("--status", help="Only this status: running, succeeded, failed or cancelled."),
    ] = None,
    start: From = None,
    end: To = None,
    limit: Limit = 200,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """List the activities, child workflows and timers of a workflow, oldest first."""
    from tocsin_cli.views.runs import timeline_table

    spans: list[dict[str, Any]] = []
    after: int | None = 0
    with Client(server, team=team) as client:
        while after is not None and len(spans) < limit:
            page = client.get(
                _path(client, workflow, "/timeline"), status=status, after=after, **range_of(start, end)
            )
            spans += page["items"]
            after = page["next"]
        clock = run_clock(client, time)
        is_table = output in {Format.TABLE, Format.WIDE}
        zone = clock.zone(client.get(_path(client, workflow))) if is_table else None
    emit(spans[:limit], output, name="event", table=timeline_table(clock, zone))
    if after is not None or len(spans) > limit:
        note(f"showing the first {limit}; use --limit to see more")


@app.command("stream")
def stream(
    workflow: WorkflowArgument,
    after: Annotated[
        int, typer.Option("--after", min=0, metavar="ID", help="Begin after the item with this ID.")
    ] = 0,
    output: Annotated[
        Literal["json", "jsonl"] | None,
        typer.Option("-o", "--output", help="Print a JSON object for each item."),
    ] = None,
    server: Server = None,
    team: Team = None,
) -> None:
    """Print the items that a workflow and its activities emit, until it has ended."""
    from tocsin_cli.workflow_stream import print_stream

    with Client(server, team=team) as client:
        print_stream(client, workflow, after, as_json=output is not None)


@app.command("signal")
def signal(
    workflow: WorkflowArgument,
    name: Name,
    args: Arguments = None,
    output: ChangeOutput = None,
    server: Server = None,
) -> None:
    """Send a signal to a workflow. `tocsin workflow get` shows whether it was received or refused."""
    from tocsin_cli.workflow_arguments import message

    with Client(server) as client:
        run = client.post(_path(client, workflow, "/signal"), message(name, args))
        _print_run(client, run, output)
    note(f"signal sent to {workflow}")
    for warning in run.get("warnings") or ():
        note(clean(f"warning: {warning['detail']}; {warning['fix']}"))


@app.command("query")
def query(
    workflow: WorkflowArgument,
    name: Name,
    args: Arguments = None,
    output: AnswerOutput = Format.JSON,
    server: Server = None,
) -> None:
    """Query the state of a workflow, and print the answer as JSON."""
    _ask(server, workflow, "query", name, args, output)


@app.command("update")
def update(
    workflow: WorkflowArgument,
    name: Name,
    args: Arguments = None,
    update_id: Annotated[
        str | None,
        typer.Option("--id", help="ID of the update. With the same ID again, only its answer is printed."),
    ] = None,
    output: AnswerOutput = Format.JSON,
    server: Server = None,
) -> None:
    """Send an update to a workflow, and print its answer as JSON."""
    _ask(server, workflow, "update", name, args, output, {"id": update_id} if update_id else None)


@app.command("stack")
def stack(workflow: WorkflowArgument, output: AnswerOutput = Format.JSON, server: Server = None) -> None:
    """Show the lines of code at which a workflow is waiting."""
    _ask(server, workflow, "query", "stack", None, output)


def _ask(
    server: str | None,
    workflow: str,
    kind: str,
    name: str,
    args: list[str] | None,
    output: Format,
    fields: dict[str, str] | None = None,
) -> None:
    from tocsin_cli.workflow_arguments import message

    with Client(server) as client:
        request = client.post(_path(client, workflow, f"/{kind}"), message(name, args) | (fields or {}))
        _print_answer(client, workflow, request, output, is_update=kind == "update")


def _print_answer(
    client: Client,
    workflow: str,
    request: dict[str, Any],
    output: Format = Format.JSON,
    *,
    is_update: bool = True,
) -> None:
    """Print the answer. Raises Failure if it does not arrive in time, or if the update was rejected."""
    from tocsin_cli.workflow_arguments import decrypt

    path = _path(client, request["runId"], f"/answers/{request['answerId']}")
    answer = client.get(path, waitSec=_ANSWER_SECONDS)
    run = None if answer["come"] else client.get(_path(client, request["runId"]))
    if run is not None:
        fix = "start a worker that has this workflow's module in TOCSIN_WORKFLOWS"
        if run["reason"] == "paused":
            fix = f"resume the paused workflow with `tocsin workflow resume {workflow}`"
        elif run["reason"] == "limit" or (run["status"] == "scheduled" and not run["startedAt"]):
            fix = f"wait until the workflow has started; `tocsin workflow get {workflow}` shows what it waits for"
        elif run["error"]:
            fix = f"fix the error that blocks the workflow: {run['error']}"
        later = (
            "; the update may still take effect, and repeating the command with "
            f"--id {request['answerId']} prints its answer"
        )
        raise Failure(
            f"no answer within {_ANSWER_SECONDS} s{later if is_update else ''}",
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
    is_data = output in (Format.JSONL, Format.YAML)
    emit([decrypt(answer["result"])], output if is_data else Format.JSON, name="", single=True)


@dataclass(frozen=True)
class Selection:
    """Workflow that an action applies to, or the filters of many."""

    workflow: str | None
    filters: dict[str, Any]
    expect: int | None
    yes: bool


@option_group("filters", workflow_filter)
def selection_of(
    workflow: Annotated[
        str | None,
        typer.Argument(
            metavar="[WORKFLOW]",
            help="ID of a workflow or of its run; default: the live workflows that the options select.",
            show_default=False,
        ),
    ] = None,
    *,
    filters: dict[str, Any],
    expect: batch_actions.Expect = None,
    yes: Yes = False,
) -> Selection:
    """Return the selection of an action. Raises Failure (2)."""
    if bool(workflow) == bool(filters):
        detail = "given both by ID and by options" if workflow else "not selected"
        raise usage(f"workflows are {detail}", "pass the ID of a workflow, or options such as --stuck")
    if workflow:
        batch_actions.check_count("workflow", 1, expect)
    return Selection(workflow, filters, expect, yes)


@app.command("cancel")
@option_group("selection", selection_of)
def cancel(
    selection: Selection, reason: Reason = None, output: ChangeOutput = None, server: Server = None
) -> int:
    """Request cancellation of workflows. Their code may clean up first; one that stays stuck needs `terminate`."""
    return _act(server, selection, "cancel", reason, "cancellation requested:", output)


@app.command("terminate")
@option_group("selection", selection_of)
def terminate(
    selection: Selection, reason: Reason = None, output: ChangeOutput = None, server: Server = None
) -> int:
    """Terminate workflows immediately, without cleanup by their code. On a terminal, asks first."""
    question = f"Terminate {selection.workflow} without its cleanup?"
    if selection.workflow and terminal.interactive() and not terminal.confirm(question, yes=selection.yes):
        return ExitCode.NO
    return _act(server, selection, "terminate", reason, "terminated", output)


@app.command("pause")
@option_group("selection", selection_of)
def pause(
    selection: Selection, reason: Reason = None, output: ChangeOutput = None, server: Server = None
) -> int:
    """Pause workflows before their next workflow task."""
    return _act(server, selection, "pause", reason, "paused", output)


@app.command("resume")
@option_group("selection", selection_of)
def resume(selection: Selection, output: ChangeOutput = None, server: Server = None) -> int:
    """Resume paused workflows."""
    return _act(server, selection, "resume", None, "resumed", output)


@app.command("retry-now")
@option_group("selection", selection_of)
def retry_now(selection: Selection, output: ChangeOutput = None, server: Server = None) -> int:
    """Start the next attempt of workflows and their activities that wait for a backoff or for matching code."""
    return _act(server, selection, "retry-now", None, "retrying the activities of", output)


def _act(
    server: str | None,
    selection: Selection,
    action: str,
    reason: str | None,
    message: str,
    output: Format | None,
) -> int:
    from tocsin.model.status import selection_for

    if selection.workflow:
        _change(server, selection.workflow, action, {"reason": reason}, message, output)
        return ExitCode.OK
    with Client(server) as client:
        return batch_actions.apply_action(
            client,
            "workflows",
            action,
            (),
            _resolved(client, selection.filters) | selection_for(action),
            reason=reason,
            expect=selection.expect,
            yes=selection.yes,
            output=output,
        )


@app.command("reset")
def reset(
    workflow: WorkflowArgument,
    event: Annotated[
        int | None,
        typer.Option(
            "--event", min=2, help="Resume just before this history event; default: after the failure."
        ),
    ] = None,
    repeat_failed: Annotated[
        bool,
        typer.Option(
            "--repeat-failed", help="Also repeat the failed calls whose errors the code has caught."
        ),
    ] = False,
    repeat: Annotated[
        list[str] | None,
        typer.Option(
            "--repeat",
            metavar="FUNCTION",
            help="Let finished calls of this function run again if their arguments have changed; repeatable.",
        ),
    ] = None,
    reason: Reason = None,
    yes: Yes = False,
    output: ChangeOutput = None,
    server: Server = None,
) -> int:
    """Continue a workflow after its failure, without repeating finished work. It gets a new run; the old one ends."""
    body = {"event": event, "reason": reason, "repeatFailed": repeat_failed, "repeat": repeat}
    with Client(server) as client:
        path = _path(client, workflow, "/reset")
        if repeat_failed and not repairs.confirm_failed_calls(client, path, yes=yes):
            return 1
        run = client.post(path, {name: value for name, value in body.items() if value})
        note(f"reset {workflow}")
        is_repaired = event is not None or repairs.report(client, workflow, run, repeat or ())
        _print_run(client, run, output or Format.NAME)
    return 0 if is_repaired else 1


def _change(
    server: str | None, workflow: str, verb: str, body: dict[str, Any], message: str, output: Format | None
) -> None:
    with Client(server) as client:
        run = client.post(
            _path(client, workflow, f"/{verb}"), {name: value for name, value in body.items() if value}
        )
        note(f"{message} {workflow}")
        _print_run(client, run, output)


def _print_run(client: Client, run: dict[str, Any], output: Format | None) -> None:
    from tocsin_cli.commands.run import show

    if output is not None:
        show([run], client, output, TimeMode.RELATIVE, single=True)


@app.command("replay")
def replay(
    history: Annotated[
        str,
        typer.Argument(
            metavar="WORKFLOW|FILE", help="ID of a workflow, or a file written by `history -o jsonl`."
        ),
    ],
    module: Modules,
    output: ChangeOutput = None,
    server: Server = None,
) -> None:
    """Check the local code against a workflow's history."""
    from tocsin_cli.workflow_code import import_modules, replay_events, use_hash_seed_of_workers

    use_hash_seed_of_workers("workflow", "replay")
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
    result = {"workflow": replay_events(events), "events": len(events)}
    if output is None:
        print(f"{result['workflow']}: the code is compatible with all {len(events)} events")
    else:
        table = table_of({"WORKFLOW": "workflow", "EVENTS": "events"})
        emit([result], output, name="workflow", table=table, single=True)


@app.command("lint")
def lint(module: Modules, output: ChangeOutput = None) -> int:
    """Find nondeterministic code in workflows, such as clocks and network access, and unresolved annotations."""
    from tocsin_cli.workflow_code import find_unsafe_code, import_modules

    if not module:
        raise usage("no module given", "pass one: tocsin workflow lint -m shop.orders")
    import_modules(module)
    findings = find_unsafe_code()
    items = [{"finding": str(finding)} for finding in findings]
    emit(items, output or Format.NAME, name="finding", table=table_of({"FINDING": "finding"}))
    return ExitCode.NO if findings else ExitCode.OK
