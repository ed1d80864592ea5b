"""`tocsin delayed`: Celery tasks with `eta` or `countdown` that tocsin stores until their time."""

from __future__ import annotations

import re
import time
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, timedelta
from functools import partial
from typing import Annotated, Any

import typer

from tocsin.errors import ScheduleError
from tocsin.model.delayed_task import DelayedAction, DelayedStatus
from tocsin.schedules.typed_times import bounds_of, parse_time
from tocsin.schedules.values import duration, meant_duration
from tocsin_cli.client import Client
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, note, usage
from tocsin_cli.options import (
    Format,
    Limit,
    Output,
    ResultOutput,
    Server,
    Team,
    Time,
    TimeMode,
    Yes,
    command_group,
    option_group,
)
from tocsin_cli.terminal import Progress, confirm
from tocsin_cli.views.emit import Columns, Item, Table, emit, emit_result, table_of
from tocsin_cli.views.times import Clock

app = command_group("List, cancel, send and move Celery tasks that wait for their eta or countdown.")
_TIME = "a duration from now such as 1h, or a time such as 2027-03-25T07:00 (UTC without an offset)"
_MAX_IDS = 1000  # per request
_MAX_DELAY = timedelta(days=36_500)
_MAX_IDLE_ROUNDS = 10
_SETTLE_TIME = 1.0  # seconds in which the nodes store what is still parked
_PAST_TENSE = {"cancel": "cancelled", "send": "sent", "move": "moved", "return": "returned"}
Ids = Annotated[
    list[str] | None,
    typer.Argument(metavar="[ID]...", help="Task IDs; default: selected by options.", show_default=False),
]
Stamps = Annotated[
    list[str] | None, typer.Option("--stamp", metavar="NAME=VALUE", help="Tasks with this stamp; repeatable.")
]
After = Annotated[str | None, typer.Option("--after", metavar="TIME", help=f"Tasks due from {_TIME}.")]
Before = Annotated[str | None, typer.Option("--before", metavar="TIME", help="Tasks due before this time.")]
Failed = Annotated[bool, typer.Option("--failed", help="Only tasks that the broker has refused.")]
All = Annotated[bool, typer.Option("--all", help="All tasks that are waiting or have failed.")]


@dataclass(frozen=True)
class TaskFilter:
    """Options that select delayed tasks."""

    task: Annotated[str | None, typer.Option("--task", metavar="NAME", help="Tasks with this name.")] = None
    queue: Annotated[str | None, typer.Option("--queue", help="Tasks for this queue.")] = None
    stamp: Stamps = None
    after: After = None
    before: Before = None

    def parameters(self, client: Client, *, failed: bool = False) -> dict[str, Any]:
        """Return the options as filters of the API. An empty value is passed on, and rejected there."""
        if invalid := [stamp for stamp in self.stamp or () if "=" not in stamp]:
            raise usage(
                f"--stamp {invalid[0]!r} is not a valid stamp",
                "write name and value, such as --stamp order=7",
            )
        if "" in (self.task, self.queue):
            raise usage("--task or --queue is empty", "pass a name, or leave the option out")
        filters = {
            "task": self.task,
            "queue": self.queue,
            "stamp": self.stamp or None,
            "from": None if self.after is None else _instant(client, self.after, "--after"),
            "to": None if self.before is None else _instant(client, self.before, "--before"),
            "status": "failed" if failed else None,
        }
        return {name: value for name, value in filters.items() if value is not None}


@app.command("list")
@option_group("options", TaskFilter)
def list_tasks(
    *,
    options: TaskFilter,
    status: Annotated[
        DelayedStatus, typer.Option("--status", help="Tasks with this status.")
    ] = DelayedStatus.WAITING,
    limit: Limit = 50,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """List delayed tasks, the next one first."""
    with Client(server, team=team) as client:
        filters = options.parameters(client)
        tasks = list(client.items("/delayed-tasks", limit, status=status.value, **filters))
        emit(tasks, output, name="taskId", table=_task_table(Clock(mode=time, now=client.now), tasks))
        if client.more:
            note(f"showing {_tasks(len(tasks))}; use --limit to see more")


@app.command("summary")
@option_group("options", TaskFilter, without="task")
def summary(
    *,
    options: TaskFilter,
    output: Output = Format.TABLE,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """Count the tasks that are not sent yet by name."""
    with Client(server, team=team) as client:
        groups = _groups(client, options.parameters(client))
    counts: Columns = {name.upper(): partial(_number, name) for name in ("waiting", "sending", "failed")}
    next_due = Clock(mode=time, now=client.now).column("nextDueAt")
    emit(groups, output, name="task", table=table_of({"TASK": "task", **counts, "NEXT": next_due}))


def _number(name: str, group: Item) -> str:
    return f"{group[name]:,}"


@app.command("get")
def get(
    task_id: Annotated[str, typer.Argument(metavar="ID", help="Celery's task ID.")],
    output: Output = Format.YAML,
    time: Time = TimeMode.RELATIVE,
    server: Server = None,
    team: Team = None,
) -> None:
    """Show each wait of a task: its first call and its retries."""
    with Client(server, team=team) as client:
        waits = list(client.items("/delayed-tasks", 10_000, taskId=task_id))
        if not waits:
            raise Failure(
                _describe_unchanged(task_id, None),
                exit_code=ExitCode.NOT_FOUND,
                code="not_found",
                fix="see tocsin delayed list; a task with a short delay waits in a worker",
            )
        emit(waits, output, name="taskId", table=_task_table(Clock(mode=time, now=client.now), waits))


def _add_action(action: DelayedAction, description: str) -> None:
    @app.command(action.value, help=description)
    @option_group("options", TaskFilter)
    def command(
        ids: Ids = None,
        *,
        options: TaskFilter,
        failed: Failed = False,
        everything: All = False,
        yes: Yes = False,
        output: ResultOutput = None,
        server: Server = None,
    ) -> int:
        with Client(server) as client:
            filters = options.parameters(client, failed=failed)
            return _change(client, action, ids, filters, {}, everything=everything, yes=yes, output=output)


_add_action(DelayedAction.CANCEL, "Cancel tasks. They never run, and their result is REVOKED.")
_add_action(DelayedAction.SEND, "Send tasks now, before their time or after a failure.")


@app.command("move")
@option_group("options", TaskFilter)
def move(
    to: Annotated[str, typer.Option("--to", metavar="TIME", help=f"New time: {_TIME}.")],
    ids: Ids = None,
    *,
    options: TaskFilter,
    failed: Failed = False,
    everything: All = False,
    yes: Yes = False,
    output: ResultOutput = None,
    server: Server = None,
) -> int:
    """Give tasks another time. Their `expires` stays."""
    with Client(server) as client:
        filters = options.parameters(client, failed=failed)
        fields = {"dueAt": _instant(client, to, "--to")}
        return _change(
            client, DelayedAction.MOVE, ids, filters, fields, everything=everything, yes=yes, output=output
        )


@app.command("return")
def return_tasks(yes: Yes = False, output: ResultOutput = None, server: Server = None) -> int:
    """Hand all waiting tasks back to Celery as ordinary messages with an eta. Remove tocsin_track.delay first."""
    with Client(server) as client:
        total = _count(_groups(client, {}), "waiting")
        if not confirm(f"Return {_tasks(total)} to Celery, whose workers then hold them in memory?", yes=yes):
            return ExitCode.NO
        count = 0
        idle_rounds = 0
        previous = None
        while idle_rounds < _MAX_IDLE_ROUNDS:
            parked = client.get("/delayed-tasks/parked")["count"]
            count += _change_matching(client, DelayedAction.RETURN, {"filter": {"status": "waiting"}})
            groups = _groups(client, {})
            remaining = parked + _count(groups, "waiting", "sending")
            # Twice, since a node may have held messages that it had not stored yet.
            if remaining == previous == 0:
                break
            idle_rounds = idle_rounds + 1 if remaining == previous else 0
            previous = remaining
            if remaining and not idle_rounds:
                note(f"waiting for a node to send {_tasks(remaining)}")
            time.sleep(_SETTLE_TIME)
        team = client.get("/whoami")["namespace"]
    note(f"returned: {_tasks(count)} of the team {team}")
    if remaining:
        note(
            f"not sent: {_tasks(remaining)}; start a node, or see the errors in tocsin delayed list --status returned"
        )
    if failed := _count(groups, "failed"):
        note(f"the broker has refused {_tasks(failed)}; see tocsin delayed list --status failed")
    emit_result({"count": count, "remaining": remaining, "failed": failed}, output, name="count")
    return ExitCode.NO if failed or remaining else ExitCode.OK


def _change(
    client: Client,
    action: DelayedAction,
    ids: list[str] | None,
    filters: dict[str, Any],
    fields: dict[str, Any],
    *,
    everything: bool,
    yes: bool,
    output: Format | None,
) -> int:
    if sum(map(bool, (ids, filters, everything))) != 1:
        raise usage("select the tasks in one way", "pass task IDs, options such as --task, or --all")
    if ids:
        return _change_by_id(client, action, ids, fields, output)
    groups = _groups(client, {name: value for name, value in filters.items() if name != "status"})
    total = _count(groups, *(["failed"] if "status" in filters else ["waiting", "failed"]))
    if not total:
        note("no tasks match")
        emit_result({"count": 0}, output, name="count")
        return ExitCode.OK
    if not confirm(f"{action.capitalize()} {_tasks(total)}?", yes=yes):
        return ExitCode.NO
    count = _change_matching(
        client, action, {"filter": filters, **fields}, Progress(total, _PAST_TENSE[action])
    )
    note(f"{_PAST_TENSE[action]}: {_tasks(count)}")
    emit_result({"count": count}, output, name="count")
    return ExitCode.OK


def _change_matching(
    client: Client, action: DelayedAction, body: dict[str, Any], progress: Progress | None = None
) -> int:
    count = 0
    more = True
    while more:
        result = client.post(f"/delayed-tasks/{action}", body)
        count = count + result["count"]
        more = result["more"]
        if progress:
            progress.add(result["count"])
    if progress:
        progress.close()
    return count


def _change_by_id(
    client: Client, action: DelayedAction, ids: list[str], fields: dict[str, Any], output: Format | None
) -> int:
    count = 0
    unchanged: dict[str, str | None] = {}
    for first in range(0, len(ids), _MAX_IDS):
        result = client.post(f"/delayed-tasks/{action}", {"taskIds": ids[first : first + _MAX_IDS], **fields})
        count += result["count"]
        unchanged |= result["unchanged"]
    for task_id, status in unchanged.items():
        note(_describe_unchanged(task_id, status))
    note(f"{_PAST_TENSE[action]}: {_tasks(count)}")
    emit_result({"count": count, "unchanged": unchanged}, output, name="count")
    is_cancel = action is DelayedAction.CANCEL
    return (
        ExitCode.NO
        if any(not (is_cancel and status == "cancelled") for status in unchanged.values())
        else ExitCode.OK
    )


def _describe_unchanged(task_id: str, status: str | None) -> str:
    if status is None:
        return f"delayed task {task_id!r} not found"
    return f"task {task_id!r} is already {'sent' if status == 'sending' else status}"


def _instant(client: Client, text: str, option: str) -> str:
    try:
        instant = bounds_of(parse_time(text), "UTC", client.now)[0].astimezone(UTC)
        is_time_of_day = re.fullmatch(r"[\d:]+", text.strip())  # elsewhere the latest one, here the next one
        return (instant + timedelta(days=bool(is_time_of_day))).isoformat()
    except ScheduleError:
        with suppress(ScheduleError):
            # A schedule rejects `2d`, which is ambiguous there; here it can only mean 48 hours.
            exact = meant_duration(text) if re.fullmatch(r"\d+[dw]\w*", text) else text
            return (client.now + duration("time", exact, low=timedelta(0), high=_MAX_DELAY)).isoformat()
    raise usage(f"{option} {text!r} is not a valid time", f"write {_TIME}")


def _groups(client: Client, filters: dict[str, Any]) -> list[Item]:
    return list(client.get("/delayed-tasks/summary", **filters)["items"])


def _count(groups: list[Item], *statuses: str) -> int:
    return sum(group[status] for group in groups for status in statuses)


def _tasks(count: int) -> str:
    return "1 task" if count == 1 else f"{count:,} tasks"


def _task_table(clock: Clock, tasks: list[Item]) -> Table:
    columns: Columns = {
        "ID": "taskId",
        "TASK": "task",
        "STATUS": "status",
        "DUE": clock.column("dueAt"),
        "QUEUE": "queue",
        "RETRY": "retries",
        "STAMPS": lambda task: ",".join(task["stamps"]),
    }
    if any(task["error"] for task in tasks):
        columns["ERROR"] = "error"
    columns["ARGUMENTS"] = lambda task: f"{task['argsRepr']} {task['kwargsRepr']}".removesuffix(" {}")
    return table_of(columns, wide=("QUEUE", "RETRY", "STAMPS"))
