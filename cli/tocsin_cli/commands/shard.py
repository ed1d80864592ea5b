"""`tocsin cluster shard`: list shards and move partitions. Connects to the databases, not to the API."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Annotated

import typer

from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, note, usage
from tocsin_cli.options import Format, ResultOutput, command_group
from tocsin_cli.services import settings_or_fail
from tocsin_cli.views.counts import counted
from tocsin_cli.views.emit import emit_result
from tocsin_cli.views.tables import spans

if TYPE_CHECKING:
    from tocsin.store.moves.move import Plan
    from tocsin.store.shards import Shard, ShardMap

app = command_group("List shards and move partitions between them.")


@app.command("list")
def list_shards(output: ResultOutput = None) -> int:
    """List shards with their partitions. Exit code 1 if a shard is unreachable or has lost partitions."""
    shards = settings_or_fail().shards
    unreachable = _refresh(shards)
    rows = []
    for shard in shards.shards:
        partitions = shards.partitions_of(shard)
        state = "unreachable" if shard in unreachable else _state(shards, shard)
        rows.append({"shard": shard.name, "partitions": spans(partitions), "state": state})
        if output is None:
            print(f"{shard.name}\t{spans(partitions) or '-'}\t{state}")
    emit_result(rows, output, name="shard")
    for shard, reason in unreachable.items():
        note(f"{shard.name}: {reason}")
    has_lost = any(row["state"].startswith("lost") for row in rows)
    return ExitCode.NO if unreachable or has_lost else ExitCode.OK


def _state(shards: ShardMap, shard: Shard) -> str:
    from tocsin.store.shards import partition_locations
    from tocsin.store.shards.transactions import driver, run

    if lost := run(shard, lambda conn: partition_locations.missing(driver(conn), shards, shard)):
        return f"lost {spans(lost)}"
    moving = [partition for partition in shards.partitions_of(shard) if shards.moving(partition)]
    return f"moving {spans(moving)}" if moving else "ok"


@app.command("move")
def move_range(
    partitions: Annotated[str, typer.Argument(metavar="RANGE", help="Range of partitions, such as 100-199.")],
    to: Annotated[str, typer.Option("--to", metavar="SHARD", help="Name or URL of the target shard.")],
    max_pause: Annotated[
        float,
        typer.Option(
            "--max-pause", min=1, help="Abort if writes are blocked for longer than this, in seconds."
        ),
    ] = 60.0,
    lease: Annotated[
        float,
        typer.Option("--lease", min=0.5, help="Seconds after which the lock of a crashed move expires."),
    ] = 10.0,
    settle: Annotated[
        float,
        typer.Option("--settle", min=0, help="Seconds between the switch and the deletion of the old rows."),
    ] = 10.0,
    output: ResultOutput = None,
) -> None:
    """Move partitions to another shard without downtime. Repeat the command to complete an interrupted move."""
    shards = settings_or_fail().shards
    first, last = _range(partitions)
    target = _target(shards, to)
    unreachable = _refresh(shards)
    from tocsin.store.moves.move import Plan
    from tocsin.store.shards.faults import remedy

    def plan(source: Shard) -> Plan:
        return Plan(
            source=source,
            target=target,
            first=first,
            last=last,
            lease=lease,
            max_pause=max_pause,
            settle=settle,
        )

    groups = shards.group(range(first, last + 1))
    involved = [shard for shard in (*groups, target) if shard in unreachable]
    if involved:
        raise _failure(unreachable[involved[0]], remedy(unreachable[involved[0]]))
    if list(groups) == [target]:
        # Also a shard that does not know of the move, because it was restored.
        sources = [shard for shard in shards.shards if shard != target and shard not in unreachable]
        _complete(shards, [plan(shard) for shard in sources], partitions, output)
    elif len(groups) > 1:
        parts = "; ".join(f"{spans(numbers)} in {shard.name}" for shard, numbers in groups.items())
        raise usage(f"{partitions} is spread over several shards: {parts}", "move each part separately")
    else:
        _move(shards, plan(next(iter(groups))), partitions, output)


def _move(shards: ShardMap, plan: Plan, partitions: str, output: Format | None) -> None:
    from tocsin.runtime import crash_points
    from tocsin.store.moves.move import move

    with _move_failures():
        result = move(shards, plan, say=note, reached=crash_points.point)
    if output:
        emit_result(
            {"partitions": partitions, "rows": result.rows, "pauseSec": result.pause},
            output,
            name="partitions",
        )
        return
    row_counts = ", ".join(f"{count} {name}" for name, count in result.rows.items() if count)
    print(f"moved {partitions} from {plan.source.name} to {plan.target.name}: {row_counts or 'no rows'}")
    print(f"pause {result.pause:.2f} s")


def _complete(shards: ShardMap, plans: list[Plan], partitions: str, output: Format | None) -> None:
    from tocsin.store.moves.move import finish_again

    deleted = 0
    with _move_failures():
        for plan in plans:
            deleted += finish_again(shards, plan)
    if output:
        emit_result({"partitions": partitions, "deletedRows": deleted}, output, name="partitions")
        return
    print(f"{partitions} has already been moved; deleted {counted(deleted, 'old row')}")


def _refresh(shards: ShardMap) -> dict[Shard, str]:
    """Query the partitions of each shard. Returns the unreachable shards with their errors."""
    from tocsin.errors import ShardUnavailableError
    from tocsin.store.shards.transactions import refresh

    unreachable = {}
    # Twice, since a shard's partitions can depend on the report of a shard that is queried after it.
    for _ in range(2):
        for shard in shards.shards:
            if shard not in unreachable:
                try:
                    refresh(shards, shard)
                except ShardUnavailableError as error:
                    unreachable[shard] = str(error)
    return unreachable


def _range(text: str) -> tuple[int, int]:
    from tocsin.ids import PARTITIONS

    match = re.fullmatch(r"(\d{1,4})(?:-(\d{1,4}))?", text)
    first, last = (int(match[1]), int(match[2] or match[1])) if match else (1, 0)
    if not first <= last < PARTITIONS:
        raise usage(
            f"{text!r} is not a valid range of partitions",
            f"write a range such as 100-199, within 0-{PARTITIONS - 1}",
        )
    return first, last


def _target(shards: ShardMap, text: str) -> Shard:
    from tocsin.store.shards import libpq_url

    for shard in shards.shards:
        addresses = [libpq_url(url) for url in (shard.url, shard.direct_url) if url]
        addresses += [re.sub(r"([?&]options=|%20)-csearch_path%3D\w+", "", url) for url in addresses]
        if text == shard.name or libpq_url(text) in addresses:
            return shard
    names = ", ".join(shard.name for shard in shards.shards)
    raise usage(
        f"unknown shard {text!r}; the shards are {names}",
        "add it as spare=URL to TOCSIN_DATABASE_URL of every process, restart them, and run `tocsin db upgrade`",
    )


@contextmanager
def _move_failures() -> Iterator[None]:
    """Convert the errors of a move to Failures."""
    import psycopg

    from tocsin.errors import TocsinError

    try:
        yield
    except TocsinError as error:
        fix = getattr(error, "fix", "check `tocsin cluster shard list`")
        raise _failure(f"nothing was moved: {error}", fix) from None
    except psycopg.Error as error:
        raise _failure(
            f"the move was interrupted: {str(error).splitlines()[0][:200]}",
            "check `tocsin cluster shard list` and repeat the command, which completes or restarts the move",
        ) from None


def _failure(message: str, fix: str) -> Failure:
    return Failure(message, exit_code=ExitCode.UNREACHABLE, code="shard_move", fix=fix)
