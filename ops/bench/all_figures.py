"""Generator of docs/internals/benchmarks.md: a chapter for each benchmark, with its figures."""

from __future__ import annotations

import statistics
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import Any

Results = dict[str, dict[str, Any]]
Row = dict[str, Any]
Grid = dict[str, dict[str, Row]]  # by case and by measure

# Title and description of each benchmark, in page order.
CHAPTERS = {
    "clients": (
        "Clients",
        "An application starts a workflow of empty activities through each system's own client and waits for the result; with "
        "asyncio unless threads are named. tocsin has one API process, one node and one worker. DBOS executes workflows in the "
        "caller's process, on the same PostgreSQL. Temporal is its development server with a SQLite file and raised rate limits, "
        "not a production cluster. CPU is that of all processes, for one call. A rate is that of 32 callers.",
    ),
    "backlog": (
        "Backlog of workflows",
        "An application starts many workflows of empty activities through each system's own client, without waiting for a result. "
        "The time runs from the first start until the system's database shows that all have succeeded. tocsin has one API process, "
        "one node and two workers, and receives the starts in batches. Absurd has two workers, and DBOS executes workflows in eight "
        "threads of the application, all on the same PostgreSQL. CPU is that of all processes, for one workflow.",
    ),
    "values": (
        "Values of applications",
        "The same workflows in tocsin and in DBOS, each with its default settings and one executing process. The time runs "
        "until the callers have all results.",
    ),
    "large-values": (
        "Large values",
        "Workflows are started concurrently, each with a list of small records that an activity receives and returns changed. "
        "Memory is the peak of one process.",
    ),
    "beats": (
        "Celery beat",
        "The entries of a `beat_schedule`, or the rows of django-celery-beat, are due in the same minute. Only `celery beat` runs, on Redis "
        "unless RabbitMQ is named. Lateness is measured at the app's queue.",
    ),
    "shapes": (
        "Bursts",
        "Jobs are created through the REST API and are all due in the same second. Their target measures the lateness. Each burst "
        "is the first of one new node and one new worker. The CPU of a run is that of node, worker, PostgreSQL and RabbitMQ, "
        "including their idle work and the node's planning before the burst.",
    ),
    "peak": (
        "The peak",
        "Of ten million jobs on two shards, 50,000 usual jobs are due in the same second, just after a checkpoint. ZooKeeper is the "
        "coordinator, and the hosts count the calls. *Empty* has one node, one worker and only the jobs of the burst. *Narrow* adds the "
        "other jobs, *wide* has three nodes and eight workers, and *crash* loses one of each during the burst. The figures named "
        "*serial* are the time that a run takes of a [resource that does one thing at a time](../operation/capacity.md#serial-resources).",
    ),
    "spread": (
        "Runs one by one",
        "Jobs with the overlap policy `skip` are created through the REST API and are due every ten seconds, evenly spread. "
        "The CPU of a run includes the idle work of node, worker, PostgreSQL and RabbitMQ.",
    ),
    "neighbours": (
        "A host that hangs",
        "One worker makes 100 calls a second to healthy hosts, whose lateness is measured. Then 10,000 runs of the same team and "
        "tier become due in one second, for a host that accepts their requests and does not respond.",
    ),
    "size": (
        "Ten million jobs",
        "One database holds ten million jobs, which are written with SQL and not due, and ten million runs of the last day, of "
        "which one in fifty has failed. Each page of the console is requested 40 times in sequence; not included is the first "
        "request, which reads from the disk. Each failed run belongs to a different job. "
        "The burst of 4,000 plain jobs and the runs one by one are created through the REST API.",
    ),
    "delayed": (
        "Delayed Celery tasks",
        "A million copies of a message that the hook has parked are sent as fast as they are stored. With all of them waiting, 2,000 a second "
        "are taken in, of which a quarter falls due; lateness is measured at the destination queue.",
    ),
    "shard-move": ("Moving partitions", "`tocsin cluster shard move` moves 64 partitions with 20,000 jobs and 420,000 runs, without other load."),
    "streams": ("Streams", "Workflows whose activity emits 50 tokens a second, each with a reader, through client and API."),
}  # fmt: skip
# These examine a component, and write their load to the database or the broker themselves.
_OF_COMPONENTS = ("peak", "size", "delayed", "shard-move")
_MAX_COLUMNS = 6

_HEAD = """# Benchmarks

This page has the figures of `make bench`. [Performance](../operation/performance.md) has the main ones and the method. `figures.json` also has
the range, the conditions and the baseline of each figure. `make bench ARGS="--only size"` measures one chapter. For a load of your own:

```console
$ .venv/bin/python ops/bench/spread.py --rates 300 --seconds 60
```

{origin}
"""


def tables(results: Results) -> str:
    """Render the page."""
    parts = [_HEAD.format(origin=origin(results)).rstrip()]
    commit, machine = _main_origin(results)
    for bench, (title, description) in CHAPTERS.items():
        if bench not in results:
            continue
        result, notes = results[bench], []
        if bench in _OF_COMPONENTS:
            notes.append("This benchmark writes its load to the database or the broker itself.")
        if result["commit"] != commit:
            notes.append(f"Measured at commit {result['commit']}.")
        if result["machine"] != machine:
            notes.append("Measured on another machine.")
        notes.append(f"Calibration: {number(result['calibration'])} ms.")
        parts += [f"## {title}", " ".join([description, *notes]), *_chapter(result["figures"])]
    return "\n\n".join(parts) + "\n"


def origin(results: Results) -> str:
    """Describe the commit and the machine of most figures."""
    commit, machine = _main_origin(results)
    calibration = statistics.median(result["calibration"] for result in results.values())
    return (
        f"{'All' if len(_origins(results)) == 1 else 'Most'} figures are from commit {commit} and one machine:"
        f" {machine}. The *calibration* is the CPU time of `report.calibration`, a fixed loop in Python."
        f" Its median was {number(calibration)} ms."
    )


def _origins(results: Results) -> Counter[tuple[str, str]]:
    """Count the benchmarks of each commit and machine."""
    return Counter((result["commit"], result["machine"]) for result in results.values())


def _main_origin(results: Results) -> tuple[str, str]:
    [(commit_and_machine, _)] = _origins(results).most_common(1)
    return commit_and_machine


def _chapter(rows: list[Row]) -> Iterator[str]:
    """Yield a table for each group of cases with the same measures, and one for the other figures."""
    cases: Grid = defaultdict(dict)
    for row in rows:
        case, _, measure = row["figure"].rpartition(", ")
        cases[case][measure] = row
    grids: dict[tuple[str, ...], Grid] = defaultdict(dict)
    for case, measures in cases.items():
        grids[tuple(measures)][case] = measures
    others = []
    for grid in grids.values():
        if len(grid) > 1:
            yield _grid(grid)
        else:
            others += [row for measures in grid.values() for row in measures.values()]
    if others:
        yield _table(["Figure", "Value"], [[row["figure"], _value(row)] for row in others])


def _grid(grid: Grid) -> str:
    measures = list(next(iter(grid.values())))
    if len(measures) <= _MAX_COLUMNS:
        return _table(["", *measures], [[case, *map(_value, rows.values())] for case, rows in grid.items()])
    return _table(
        ["", *grid], [[measure, *(_value(rows[measure]) for rows in grid.values())] for measure in measures]
    )


def _table(header: list[str], rows: list[list[str]]) -> str:
    lines = [f"| {' | '.join(cells)} |" for cells in (header, *rows)]
    lines.insert(1, "|---" + "|---:" * (len(header) - 1) + "|")
    return "\n".join(lines)


def _value(row: Row) -> str:
    if not row["unit"]:
        return f"{row['median']:,.0f}"
    separator = "" if row["unit"].startswith("/") else " "
    return f"{number(row['median'])}{separator}{row['unit']}"


def number(value: float) -> str:
    """Format a value with about three significant digits."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"
