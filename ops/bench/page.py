"""Generator of docs/performance.md (six answers), docs/dev/benchmarks.md (all figures) and docs/capacity.md.

    python ops/bench/page.py

Results are stored in docs/performance/figures.json, the only source of the page's figures. A benchmark can therefore
run on its own, and every figure is backed by that file. Charts require matplotlib and are drawn after a benchmark run.
"""

from __future__ import annotations

import json
import math
import statistics
import subprocess
from collections import defaultdict
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import capacity

_DOCS = Path(__file__).resolve().parents[2] / "docs"
_RESULTS = _DOCS / "performance" / "figures.json"

# Title and description of each benchmark, in page order.
CHAPTERS = {
    "emission": ("Firing", "One node turns due triggers into committed runs and confirmed messages, as fast as it can."),
    "peers": (
        "Comparison",
        "Schedulers send as many entries as they can. A tocsin node sends a committed run, which a worker then claims; the "
        "others send the task itself.\n\nWorkers execute as many empty tasks as they can. For tocsin that is a run that is "
        "claimed, does nothing, and is recorded. Its HTTP runs call a server on the same machine.",
    ),
    "worker-cpu": ("Worker CPU", "One worker executes a backlog of HTTP runs; the start of the process is not included."),
    "workflows": (
        "Workflows",
        "Activities do nothing. The rows compared with DBOS measure what an application sees: it starts a workflow through the "
        "system's client and waits for the result, on the same PostgreSQL. DBOS executes workflows in the caller's process and "
        "is faster here; tocsin passes through one API process, which limits the rate, and one worker.",
    ),
    "delayed": (
        "Delayed Celery tasks",
        "Copies of a message that the hook has parked are sent as fast as they are stored. With all of them waiting, a stream "
        "is taken in, of which a quarter falls due; lateness is measured at the destination queue.",
    ),
    "steady": ("1,000 runs a second", "All are due at the same instant of each second; one worker."),
    "peak": ("2,000 runs a second", "The same with two workers."),
    "failures": ("Retries", "The target refuses a fifth of the runs once; each is retried after the default backoff of up to 10 s."),
    "shards": ("Two shards, two nodes", "1,000 runs a second over two databases."),
    "endurance": ("Endurance", "1,000 runs a second without a pause, through checkpoints and autovacuum."),
    "tiers": (
        "Tiers",
        "The top of a minute with a long tail of durations, while `batch` has a backlog; a worker for each tier. Runs that "
        "have not started after a minute count with the delay that they have then.",
    ),
    "dead-host": ("A dead host", "Runs that call a live host, due at the instant at which thousands call one that does not respond."),
    "shard-move": ("Moving partitions", "`tocsin shard move` between two servers, without other load."),
    "logs": ("Logs", "The delay of a container's live log, and the cost of a container that prints without a pause."),
    "console": ("Web console", "Time of each page on the server, one request after the other; one run in fifty has failed. Not included is the first request, which reads from the disk: for the calendar it takes a second or more."),
    "size": ("Ten million jobs", "The cost of jobs that are not due; the reference is the same figure with few jobs."),
}  # fmt: skip
ANSWERING = ("peak", "peers", "workflows", "size")  # benchmarks behind docs/performance.md

_HEAD = """# Benchmarks

All figures of `make bench`; [performance](../performance.md) has the main ones and the method. A ratio is the figure divided by
the reference in its conditions. `make bench ARGS="--only peak"` measures one chapter. For a load of your own:

```console
$ .venv/bin/python ops/bench/endurance.py --rate 300 --seconds 60 --workers 1
```
"""
_METHOD = """
## Method

Everything runs on one machine: PostgreSQL with fsync, RabbitMQ with a durable quorum queue, tocsin, its peers and the HTTP
server that it calls. The broker has no TLS; with it, a run costs a worker more. Machines differ and are noisy, so trust the
ratios, whose sides are measured in the same run. `make bench` installs the servers, measures for about three hours, and writes
this page, [capacity](capacity.md) and [all figures](dev/benchmarks.md).

"""

Results = dict[str, dict[str, Any]]


def medians(lines: list[dict[str, Any]]) -> Results:
    """Return the median, minimum and maximum of each figure, grouped by benchmark."""
    by_bench: dict[str, dict[tuple[str, str], list[dict[str, Any]]]] = defaultdict(lambda: defaultdict(list))
    for line in lines:
        by_bench[line["bench"]][line["figure"], line["unit"]].append(line)
    results: Results = {}
    for bench, figures in by_bench.items():
        rows = []
        for (figure, unit), samples in figures.items():
            values = [line["value"] for line in samples]
            ratios = [line["ratio"] for line in samples if line["ratio"] is not None]
            rows.append(
                {
                    "figure": figure,
                    "unit": unit,
                    "median": statistics.median(values),
                    "least": min(values),
                    "greatest": max(values),
                    "ratio": statistics.median(ratios) if ratios else None,
                    "conditions": samples[-1]["conditions"],
                }
            )
        machine = next(iter(figures.values()))[-1]["machine"]
        results[bench] = {"date": f"{datetime.now(UTC):%Y-%m-%d}", "machine": machine, "figures": rows}
    return results


def summary(results: Results) -> str:
    """Format the results for the terminal."""
    rows = [
        f"{bench:<10} {row['figure']:<40} {row['median']:>14,.2f} {row['unit']:<14}"
        f" {row['least']:,.2f} to {row['greatest']:,.2f}"
        for bench, result in results.items()
        for row in result["figures"]
    ]
    return "median, least and greatest\n" + "\n".join(rows)


def keep(new: Results, out: Path) -> None:
    """Replace the stored results of the benchmarks in `new`, draw their charts and write the pages."""
    results: Results = json.loads(_RESULTS.read_text()) if _RESULTS.exists() else {}
    commit = subprocess.check_output(["git", "rev-parse", "--short", "HEAD"], cwd=_DOCS, text=True).strip()
    results |= {name: result | {"commit": commit} for name, result in new.items()}
    _RESULTS.parent.mkdir(exist_ok=True)
    _RESULTS.write_text(json.dumps(results, indent=1, sort_keys=True) + "\n")
    import pictures

    pictures.draw({name: results[name] for name in new}, out, _RESULTS.parent)
    write()


def write() -> None:
    """Write the pages from the stored results."""
    results: Results = json.loads(_RESULTS.read_text())
    (_DOCS / "performance.md").write_text(text(results))
    (_DOCS / "dev" / "benchmarks.md").write_text(tables(results))
    if results.keys() >= capacity.NEEDS:
        (_DOCS / "capacity.md").write_text(capacity.text(results))


def text(results: Results) -> str:
    """Render docs/performance.md."""
    parts = ["# Performance\n", *(f"\n**{question}** {answer}\n" for question, answer in _answers(results))]
    sources = dict.fromkeys(_source(results[bench]) for bench in ANSWERING)
    return "".join([*parts, _METHOD, *(f"- {source}\n" for source in sources)])


def _source(result: dict[str, Any]) -> str:
    commit = f", commit {result['commit']}" if "commit" in result else ""
    return f"{result['date']}{commit}; {result['machine']}"


def _answers(results: Results) -> list[tuple[str, str]]:
    """Return the questions of docs/performance.md with their answers."""
    rows = {(bench, row["figure"]): row for bench in ANSWERING for row in results[bench]["figures"]}

    def value(bench: str, figure: str) -> str:
        return number(rows[bench, figure]["median"])

    def ratio(bench: str, figure: str) -> str:
        return f"{rows[bench, figure]['ratio']:.2f}"

    cores = results["peak"]["machine"].partition(",")[0]
    p99 = (
        math.ceil(rows["peak", "end to end, start lateness p99"]["median"] * 100) / 100
    )  # a bound is rounded up
    cpu = {
        part: sum(row["median"] for (bench, name), row in rows.items() if bench == "peak" and name.startswith(f"CPU of {part}"))
        for part in ("worker", "postgres", "rabbitmq", "node")
    }  # fmt: skip
    one_step = "1-step workflow, start to result"
    return [
        (
            "How many runs a second?",
            f"{value('peak', 'end to end, ended in time')} HTTP runs a second on {cores}, PostgreSQL and RabbitMQ included.",
        ),
        (
            "How late do they start?",
            f"At that rate, half start within {value('peak', 'end to end, start lateness p50')} s of their time, and 99 % within {p99:.2f} s.",
        ),
        (
            "How does it compare?",
            f"A node sends {value('peers', 'tocsin node, entries sent')} due entries a second; celery beat sends"
            f" {value('peers', 'beat, entries sent')} and RedBeat {value('peers', 'redbeat, entries sent')}. A worker executes"
            f" {ratio('peers', 'tocsin worker, no-op runs')} times as many empty tasks as Celery's solo pool, and records each.",
        ),
        (
            "How fast are workflows?",
            f"Through the Python client, a workflow of one step returns its result in {value('workflows', f'{one_step}, median')} ms."
            f" 32 callers complete {value('workflows', f'{one_step}, rate')} a second, {ratio('workflows', f'{one_step}, rate')}"
            " times as many as with DBOS.",
        ),
        (
            "What do ten million jobs cost?",
            f"{value('size', 'job and trigger with indexes')} bytes each. Firing is {ratio('size', 'firing rate')} times as fast"
            f" as with 10,000 jobs, and a node needs {value('size', 'node memory, peak')} MiB.",
        ),
        (
            "What does a run cost?",
            f"{number(sum(cpu.values()))} µs of CPU: {number(cpu['worker'])} in the worker, {number(cpu['postgres'])} in PostgreSQL,"
            f" {number(cpu['rabbitmq'])} in RabbitMQ and {number(cpu['node'])} in the node. Its history takes"
            f" {value('peak', 'a run in the history')} bytes.",
        ),
    ]


def tables(results: Results) -> str:
    """Render docs/dev/benchmarks.md."""
    parts = [_HEAD]
    for bench, (title, description) in CHAPTERS.items():
        if bench not in results:
            continue
        result = results[bench]
        parts.append(f"\n## {title}\n\n{description}\n")
        if (_RESULTS.parent / f"{bench}.svg").exists():
            parts.append(f"\n![{title}](../performance/{bench}.svg)\n")
        parts.append("\n| figure | value | unit | ratio | conditions |\n|---|---:|---|---:|---|\n")
        for row in result["figures"]:
            ratio = "" if row["ratio"] is None else f"{row['ratio']:.2f} ×"
            parts.append(
                f"| {row['figure']} | {number(row['median'])} | {row['unit']} | {ratio} | {row['conditions']} |\n"
            )
        parts.append(f"\n{_source(result)}\n")
    return "".join(parts)


def number(value: float) -> str:
    """Format a value with about three significant digits."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"


if __name__ == "__main__":
    write()
