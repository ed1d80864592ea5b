"""Random workflow programs: every worker must take the same decisions from the stored history.

    python -m workflows.random_programs 60                    in tests/; for 60 seconds
    python -m workflows.random_programs --programs 5000

This process executes a program, and replaces its `Execution` by a new one at random points. A second process, with
another hash seed and other memory addresses, replays the history as a jsonb column returns it.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import logging
import os
import random
import re
import subprocess
import sys
import textwrap
import time
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from itertools import takewhile
from typing import Any

from tocsin import activity, workflow
from tocsin.workflows.definitions import Workflow, activities
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.errors import DeterminismError
from tocsin.workflows.history.events import Event, Kind
from tocsin.workflows.values import data
from workflows.handover import stored, taken_over

VALUES = ("{'pear': [1], 'fig': 2}", "[3, 1]", "1e22", "'a\\0b'", "{'pear', 'fig', 'plum'}", "{2: None}")
# A statement works on `x`; what follows `~` is its second line.
LINES = r"""x = await note(VALUE)
x = await names()
await note(x)
x = str(x)
x.append(0) if isinstance(x, list) else x.update(new=len(x)) if isinstance(x, dict) else None
x = workflow.side_effect(lambda: VALUE)
x = workflow.side_effect(workflow.random().random)
x = [workflow.random().random(), str(workflow.now())]
x = workflow.info().events
x = await asyncio.gather(*{note(n) for n in range(5)})
await asyncio.sleep(NUMBER)
asyncio.create_task(note(x))
tasks = [asyncio.create_task(note(n)) for n in range(2)]; await asyncio.wait(tasks); asyncio.create_task(note(7)); await asyncio.gather(*tasks)
with contextlib.suppress(TimeoutError): x = await asyncio.wait_for(note(x), NUMBER)
with contextlib.suppress(TimeoutError): await asyncio.wait_for(asyncio.create_task(note(x)), NUMBER)
await workflow.until(lambda: len(heard) > NUMBER); x = heard[-1:]
async for x in pages(x): break
if chapter < 2: workflow.continue_as_new(chapter + 1, x)
if chapter < 2: asyncio.create_task(leave(chapter + 1, x)); await note('after')
with contextlib.suppress(ZeroDivisionError): workflow.side_effect(lambda: 1 / len(heard))
@workflow.signal~def tell(value): value.append(0); heard.append(value)
@workflow.signal~async def tell(value): heard.append(await note(value))
@workflow.signal~def tell(value): heard.append(value); chapter < 2 and len(heard) > 1 and workflow.continue_as_new(chapter + 1, x)
@workflow.update~async def ask(value): heard.append(value); return await note(len(heard))
@workflow.query~def look(): return workflow.random().random()
@workflow.query~def look(): return workflow.patched('p')
@workflow.query~def look(): return workflow.side_effect(lambda: 'of a query')
""".splitlines()
BLOCKS = r"""for x in list(x) if isinstance(x, dict | list | set) else [x]:
if workflow.patched('p'):
async def part(x):~async with asyncio.TaskGroup() as g: [g.create_task(part(n)) for n in range(3)]
async def part(x):~x = list(map(str, await asyncio.gather(part(x), part(1), return_exceptions=True)))
async def part(x):~x = [await f for f in asyncio.as_completed([part(n) for n in range(6)])]
async def part(x):~x = [f.result() for f in (await asyncio.wait([asyncio.gather(part(n)) for n in range(6)]))[0]]
async def part(x):~with contextlib.suppress(TimeoutError): x = await asyncio.wait_for(part(x), NUMBER)
async def part(x):~limit = asyncio.Semaphore(2); await asyncio.gather(*(limited(limit, part, n) for n in range(4)))
""".splitlines()

REPLAY = "--replay"  # argument of the second process
Node = tuple[str, list[Any], str]  # a line, the statements below it, a last line

note = activity(name="random.note")(lambda value: value)


@activity(name="random.names")
def names() -> set[str]:
    return {"pear", "fig", "plum", "kiwi"}


async def pages(value: Any) -> Any:
    try:
        yield value
    finally:
        await note("left")


async def limited(limit: asyncio.Semaphore, function: Any, value: Any) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(2), limit:
            await function(value)


async def leave(*args: Any) -> None:
    workflow.continue_as_new(*args)


def program(chance: random.Random, without: str, depth: int = 2) -> list[Node]:
    made = []
    for _ in range(chance.randint(2, 6)):
        line = chance.choice(BLOCKS if depth and chance.random() < 0.3 else LINES)
        line = line.replace("VALUE", chance.choice(VALUES)).replace("NUMBER", str(chance.randint(0, 3)))
        if not (without and re.search(without, line)):
            first, _, after = line.partition("~")
            made.append((first, program(chance, without, depth - 1) if first[-1] == ":" else [], after))
    return made


def source(nodes: list[Node]) -> str:
    lines: list[str] = []
    for line, below, after in nodes:
        inner = [source(below), "return x" if "part" in line else "pass"] if line[-1] == ":" else []
        lines += [line, textwrap.indent("\n".join(inner).strip(), "    "), after]
    return "\n".join(filter(None, lines))


def smaller(nodes: list[Node]) -> Iterator[list[Node]]:
    """Yield the program without one statement, or with a block replaced by its content."""
    for n, (line, below, after) in enumerate(nodes):
        yield nodes[:n] + nodes[n + 1 :]
        yield from [nodes[:n] + below + nodes[n + 1 :]] if below else []
        yield from ([*nodes[:n], (line, less, after), *nodes[n + 1 :]] for less in smaller(below))


def restored(body: str, history: list[Event]) -> Execution:
    """Return the workflow as another worker restores it. Raises DeterminismError."""
    space, inner = dict(globals()), textwrap.indent(body, "    ")
    exec(f"async def program(chapter=0, x=None):\n    heard = []\n{inner}\n    return x", space)
    return taken_over(Workflow(name="program", function=space["program"]), history, "run")


def execute(body: str, seed: int, other: subprocess.Popen[str]) -> str:
    """Execute a program to its end; return the first difference, or an empty text."""
    assert other.stdin is not None
    assert other.stdout is not None
    chance, now, history = random.Random(seed), datetime(2026, 1, 1, tzinfo=UTC), []
    requested: dict[int, dict[str, Any]] = {}
    execution, inputs = restored(body, []), [Event(kind=Kind.STARTED, at=now, data={"seed": "run"})]
    for _ in range(40):
        for event in execution.answer(inputs):
            assert "NameError" not in str(event.data), f"the program is invalid: {event.data}"
            history.append(stored(event))
            requested = {} if event.kind is Kind.CONTINUED else requested
            requested |= {event.seq: event.data} if event.kind is Kind.ACTIVITY_WANTED else {}
            if event.kind is Kind.DROPPED:
                requested.pop(event.seq, None)
        if execution.ended or chance.random() < 0.3:
            events = [(event.kind, event.at.isoformat(), event.data) for event in history]
            print(json.dumps([body, events]), file=other.stdin, flush=True)
            if (difference := json.loads(other.stdout.readline())) or execution.ended:
                return str(difference)
        with contextlib.suppress(Exception):
            execution.query("look", {})
        if chance.random() < 0.2:
            try:
                execution = restored(body, history)
            except DeterminismError as error:
                return str(error)
        now += timedelta(seconds=chance.random())
        if requested and chance.random() < 0.8:
            activity_data = requested.pop(chance.choice(list(requested)))
            result = data.to_json(activities[activity_data["name"]].function(*activity_data["args"]))
            inputs = [
                Event(kind=Kind.ACTIVITY_ENDED, at=now, data={"seq": activity_data["seq"], "result": result})
            ]
        elif not (inputs := execution.due(now)):
            kind, name = chance.choice([(Kind.SIGNAL, "tell"), (Kind.UPDATE, "ask")])
            inputs = [Event(kind=kind, at=now, data={"name": name, "id": str(len(history)), "args": [[1]]})]
    return ""


def second_process(python: Sequence[str] = (sys.executable,)) -> subprocess.Popen[str]:
    """Start the process that replays; a context manager."""
    pipe, tests = subprocess.PIPE, os.path.dirname(os.path.dirname(__file__))
    env = {**os.environ, "PYTHONHASHSEED": "7"}
    command = [*python, "-W", "ignore", "-m", "workflows.random_programs", REPLAY]
    return subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=env, cwd=tests)


def differences(
    seconds: float,
    seed: int,
    without: str = "",
    programs: int = 10**9,
    python: Sequence[str] = (sys.executable,),
) -> tuple[dict[str, str], int]:
    """Return the smallest programs with differences, each with its first difference, and the number of programs."""
    smallest_programs: dict[str, str] = {}
    until, count = time.monotonic() + seconds, 0
    with second_process(python) as other:
        for number in takewhile(lambda _: time.monotonic() < until, range(seed, seed + programs)):
            tries, smallest = iter([program(random.Random(number), without)]), {}
            while time.monotonic() < until and (nodes := next(tries, None)) is not None:
                if difference := execute(source(nodes), number, other):
                    tries, smallest = smaller(nodes), {source(nodes): difference}
            smallest_programs |= smallest
            count += 1
    return smallest_programs, count


def replay_forever() -> None:
    """Replay programs in the second process: read a program and its history per line, print the difference or ''."""
    for line in sys.stdin:
        body, events = json.loads(line)
        history = [
            Event(kind=Kind(kind), at=datetime.fromisoformat(at), data=data) for kind, at, data in events
        ]
        try:
            restored(body, history)
            print('""', flush=True)
        except DeterminismError as error:
            print(json.dumps(str(error)), flush=True)


def main() -> None:
    """Print the smallest program for each difference, and the number of programs."""
    parser = argparse.ArgumentParser(prog="python -m workflows.random_programs")
    parser.add_argument("seconds", type=float, nargs="?", default=float("inf"), help="stop after this time")
    parser.add_argument("seed", type=int, nargs="?", default=0, help="number of the first program")
    parser.add_argument("without", nargs="?", default="", help="pattern of statements to omit")
    parser.add_argument("--programs", type=int, default=10**9, help="stop after so many programs")
    parser.add_argument("--python", default=sys.executable, help="interpreter of the second process")
    options = parser.parse_args()
    logging.disable()  # programs fail on purpose
    smallest_programs, count = differences(
        options.seconds, options.seed, options.without, options.programs, [options.python]
    )
    for smallest, why in smallest_programs.items():
        print(f"---\n{smallest}\n    # {why}")
    print(f"{count} programs, {len(smallest_programs)} differences")
    sys.exit(1 if smallest_programs else 0)


if __name__ == "__main__" and sys.argv[1:] != [REPLAY]:
    main()
elif __name__ == "__main__":
    replay_forever()
