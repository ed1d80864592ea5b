"""Generator of docs/operation/performance.md (six answers), which also writes the pages of `all_figures.py` and `capacity.py`.

    python ops/bench/page.py

Results are stored in docs/internals/figures.json, the only source of the page's figures. A benchmark can therefore
run on its own, and every figure is backed by that file.
"""

from __future__ import annotations

import json
import re
import statistics
import subprocess
from collections import defaultdict
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import capacity
from all_figures import Results, number, origin, tables

DOCS = Path(__file__).resolve().parents[2] / "docs"
_RESULTS = Path("internals", "figures.json")

MAIN = (
    "clients",
    "backlog",
    "values",
    "beats",
    "shapes",
    "peak",
    "spread",
)  # benchmarks behind docs/operation/performance.md and docs/operation/capacity.md
_SHAPES = ("plain", "usual")
_SYSTEMS = (
    "tocsin",
    "tocsin with threads",
    "DBOS",
    "DBOS with threads",
    "Temporal with local activities",
    "Temporal",
)

_JOBS = """The benchmarks use two kinds of HTTP jobs:

- A *plain* job sends a GET request. All plain jobs have the same schedule.
- A *usual* job sends a signed HTTPS request with a secret and a templated JSON body. Each usual job has its own schedule, the overlap
  policy `skip` and a [service level](../guides/service-levels.md).

The jobs call 20 hosts. Half of the responses take more than 0.3 s, and one in a hundred takes 3 s. One in a hundred calls fails and is retried.
A *burst* is a large number of jobs that are due in the same second.
"""
_METHOD = """
## Method

The benchmarks use tocsin as you do: through the command line, the REST API and the Python client. One machine runs everything:

- the distribution's PostgreSQL, with its default settings and 30 days of history
- RabbitMQ, with a durable quorum queue and without TLS
- one API process, one node and one worker
- the server that the jobs call, and the systems that tocsin is compared with

The speed of a virtual machine varies, so trust ratios more than absolute figures. Both sides of a ratio are measured in the same benchmark.
Lateness is rounded up to a tenth of a second.
The figures for workflows, for the burst of {jobs} jobs, and for tocsin's beat and RedBeat are medians of {rounds} measurements. {others}

`make bench ARGS=--main` installs the servers and measures for about 70 minutes. The command writes this page,
[Capacity planning](capacity.md) and [the list of all figures](../internals/benchmarks.md). It also measures Temporal if `temporal` is on the PATH.

{origin}
"""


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
                    "samples": len(values),
                    "least": min(values),
                    "greatest": max(values),
                    "ratio": statistics.median(ratios) if ratios else None,
                    "conditions": samples[-1]["conditions"],
                }
            )
        bench_lines = [line for samples in figures.values() for line in samples]
        results[bench] = {
            "date": f"{datetime.now(UTC):%Y-%m-%d}",
            "machine": bench_lines[-1]["machine"],
            "key_exchange": bench_lines[-1]["key_exchange"],
            "calibration": statistics.median(line["calibration"] for line in bench_lines),
            "figures": rows,
        }
    return results


def summary(results: Results) -> str:
    """Format the results for the terminal."""
    rows = [
        f"{bench:<10} {row['figure']:<52} {row['median']:>14,.2f} {row['unit']:<14}"
        f" {row['least']:,.2f} to {row['greatest']:,.2f}"
        + (f"; {row['ratio']:.2f} ×" if row["ratio"] else "")
        for bench, result in results.items()
        for row in result["figures"]
    ]
    return "median, least and greatest; median ratio\n" + "\n".join(rows)


def keep(new: Results, docs: Path) -> None:
    """Replace the stored results of the benchmarks in `new`, and write the pages to `docs`."""
    results: Results = json.loads((DOCS / _RESULTS).read_text())
    commit = subprocess.check_output(["git", "rev-parse", "--short", "HEAD"], cwd=DOCS, text=True).strip()
    results |= {name: result | {"commit": commit} for name, result in new.items()}
    for folder in (_RESULTS.parent, "operation"):
        (docs / folder).mkdir(parents=True, exist_ok=True)
    (docs / _RESULTS).write_text(json.dumps(results, indent=1, sort_keys=True) + "\n")
    write(docs)


def write(docs: Path = DOCS) -> None:
    """Write the pages from the stored results, and the table on speed in the README beside `docs`."""
    results: Results = json.loads((docs / _RESULTS).read_text())
    (docs / "operation/performance.md").write_text(text(results))
    (docs / "internals/benchmarks.md").write_text(tables(results))
    (docs / "operation/capacity.md").write_text(capacity.text(results))
    readme = (DOCS.parent / "README.md").read_text()
    (docs.parent / "README.md").write_text(
        re.sub(r"(?m)^\| \[Speed\].*(\n\|.*)*", _headline(results), readme)
    )


def text(results: Results) -> str:
    """Render docs/operation/performance.md."""
    answers = "".join(f"\n**{question}** {answer}\n" for question, answer in _answers(results))
    spread = max(row["samples"] for row in results["spread"]["figures"])
    others = f"Those for steady loads are medians of {spread}. " if spread > 1 else ""
    method = _METHOD.format(
        rounds=results["clients"]["figures"][0]["samples"],
        jobs=number(_medians(results)["plain, burst, jobs"]),
        others=f"{others}The other figures are measured once.",
        origin=origin({bench: results[bench] for bench in (*MAIN, "size") if bench in results}),
    )
    return f"# Performance\n\n{_JOBS}{answers}{method}"


def _medians(results: Results) -> dict[str, float]:
    return {
        row["figure"]: row["median"]
        for bench in MAIN
        if bench in results
        for row in results[bench]["figures"]
    }


def _headline(results: Results) -> str:
    values, cores = _medians(results), results["shapes"]["machine"].partition(",")[0]
    plain, usual = (capacity.bound(values[f"{shape}, burst, lateness p99"]) for shape in _SHAPES)
    own, redbeat, beat = (_beat(values, case) for case in ("tocsin", "RedBeat", "celery beat"))
    on_rabbitmq, redbeat_on_rabbitmq = (
        _beat(values, f"{case} on RabbitMQ") for case in ("tocsin", "RedBeat")
    )
    rows = [
        f"| [Speed](docs/operation/performance.md) on {cores}, with database and broker | tocsin | Others |",
        "|---|---|---|",
        f"| {number(values['entries'])} entries of `beat_schedule` due together, 99 % sent to Redis within | {own} | RedBeat: {redbeat}, celery beat: {beat} |",
        f"| The same, sent to RabbitMQ | {on_rabbitmq} | RedBeat: {redbeat_on_rabbitmq} |",
        f"| {number(values['plain, burst, jobs'])} calls due together, to hosts that take 0.3 s, 99 % started within | {plain} with HTTP, {usual} with signed HTTPS and the key exchange {results['shapes']['key_exchange']} | |",
    ]
    records = next(
        name.removeprefix("DBOS") for name in values if name.startswith("DBOS") and "records" in name
    )
    for subject, figure, unit in (
        ("Workflows of 10 empty steps, from 32 threads", " with threads, 10-step, rate", "a second"),
        ("One workflow of 10 empty steps", " with threads, 10-step, alone", "ms"),
        (records.removeprefix(", "), records, "s"),
    ):
        ours, theirs = values[f"tocsin{figure}"], values[f"DBOS{figure}"]
        peer = "DBOS is faster" if (theirs > ours) == figure.endswith("rate") else "DBOS"
        rows.append(f"| {subject} | {number(ours)} {unit} | {peer}: {number(theirs)} {unit} |")
    return "\n".join(rows)


def _beat(values: dict[str, float], case: str) -> str:
    seconds = values.get(f"{case}, lateness p99")
    return "not measured" if seconds is None else capacity.bound(seconds)


def _modes(values: dict[str, float], system: str, figure: str) -> list[float]:
    """Return a figure of a system with asyncio and with threads."""
    return [values[f"{system}{mode}, {figure}"] for mode in ("", " with threads")]


def _backlog(results: Results) -> str:
    """Return the paragraph and the table on workflows with a backlog."""
    rates = {row["figure"]: row for row in results["backlog"]["figures"]}
    one, ten = (rates[f"tocsin, {steps}-step backlog, rate"] for steps in (1, 10))
    rows = "".join(
        f"\n| {system} | " + " | ".join(f"{number(rates[f'{system}, {steps}-step backlog, rate']['median'])}/s" for steps in (1, 10)) + " |"
        for system in ("tocsin", "Absurd", "DBOS")
    )  # fmt: skip
    return (
        "\n\nIn a [backlog](../internals/benchmarks.md#backlog-of-workflows), many workflows are started without waiting for their"
        " results. Absurd is a library whose workers poll PostgreSQL. With two workers each, tocsin is"
        f" {one['ratio']:.1f} times as fast as Absurd for workflows of one step, and {ten['ratio']:.1f} times as fast for ten steps."
        " These factors are medians of the ratios in each round, so they differ from the ratios in the table.\n\n"
        f"| | 1 step, backlog | 10 steps, backlog |\n|---|---:|---:|{rows}"
    )


def _values(results: Results) -> str:
    """Return the paragraph on workflows with the values of applications."""
    seconds = {row["figure"]: row["median"] for row in results["values"]["figures"]}
    cases = [name.removeprefix("DBOS, ") for name in seconds if name.startswith("DBOS, ")]
    worst = max(seconds[f"tocsin, {case}"] / seconds[f"DBOS, {case}"] for case in cases)
    return (
        "\n\nValues take time. tocsin stores arguments and results as JSON, and checks that each value will arrive"
        " unchanged. DBOS pickles results and stores no arguments of steps. With"
        " [large values](../internals/benchmarks.md#values-of-applications),"
        f" tocsin takes up to {worst:.1f} times as long."
    )


def _steady_rates(values: dict[str, float]) -> str:
    """Return the sentences on the highest steady rate that meets the goal for lateness, and on the next one."""
    lateness = {rate: values[f"{rate} a second, lateness p99"] for rate in capacity.steady_rates(values)}
    missed = [rate for rate in lateness if lateness[rate] > capacity.GOAL]
    highest = max(rate for rate in lateness if not missed or rate < missed[0])
    text = (
        f"The highest measured steady rate that holds is {highest:,} plain runs a second,"
        f" of which 99 % start within {capacity.bound(lateness[highest])}."
    )
    if missed:
        text += f" At {missed[0]:,} a second, that takes {capacity.bound(lateness[missed[0]])}."
    return text


def _answers(results: Results) -> list[tuple[str, str]]:
    """Return the questions of docs/operation/performance.md with their answers."""
    values, cores = _medians(results), results["shapes"]["machine"].partition(",")[0]

    def value(figure: str) -> str:
        return number(values[figure])

    beat = partial(_beat, values)

    def both(figure: str, unit: str = "") -> str:
        return f"{value(f'plain, {figure}')}{unit} for plain jobs and {value(f'usual, {figure}')}{unit} for usual ones"

    workflows = "".join(
        f"\n| {system} | " + " | ".join(f"{value(f'{system}, {steps}-step, alone')} ms | {value(f'{system}, {steps}-step, rate')}/s" for steps in (1, 10)) + " |"
        for system in _SYSTEMS if f"{system}, 1-step, rate" in values
    )  # fmt: skip
    temporal_note = (
        " The figures for Temporal are those of its development server with SQLite, not of a production cluster."
        if "Temporal, 1-step, rate" in values
        else ""
    )
    lateness = [
        f"{capacity.bound(values[f'{shape}, burst, lateness p50'])} and 99 % within {capacity.bound(values[f'{shape}, burst, lateness p99'])}"
        for shape in _SHAPES
    ]
    hours = [
        f"{capacity.JOBS / values[f'{shape}, large burst, jobs created'] / 3600:.1f} h" for shape in _SHAPES
    ]
    own, peer = (max(_modes(values, system, "1-step, rate")) for system in ("tocsin", "DBOS"))
    key_exchange = results["shapes"]["key_exchange"]
    large = value("plain, large burst, jobs")
    size, peak = ({row["figure"]: row for row in results[bench]["figures"]} for bench in ("size", "peak"))
    return [
        (
            "How many runs a second?",
            f"In a burst of {large} jobs, tocsin starts {value('plain, large burst, runs started')} plain or"
            f" {value('usual, large burst, runs started')} usual runs a second. The machine has {cores}, which also"
            " run PostgreSQL, RabbitMQ and the hosts. Much of the time of usual jobs is spent on [TLS handshakes](scaling.md#bursts),"
            f" whose cost depends on the key exchange. This machine prefers {key_exchange}.",
        ),
        (
            "How late do they start?",
            f"In a burst of {value('plain, burst, jobs')} plain jobs, half start within {lateness[0]}. With usual"
            f" jobs and {key_exchange}, half start within {lateness[1]}. {_steady_rates(values)}",
        ),
        (
            "How does it compare with celery beat?",
            f"The table shows the time in which 99 % of {value('entries')} tasks that are due together reach the app's queue.\n\n"
            "| Entries | Broker | tocsin | Others |\n|---|---|---:|---|\n"
            f"| `beat_schedule` | Redis | {beat('tocsin')} | RedBeat: {beat('RedBeat')}, celery beat: {beat('celery beat')} |\n"
            f"| `beat_schedule` | RabbitMQ | {beat('tocsin on RabbitMQ')} | RedBeat: {beat('RedBeat on RabbitMQ')} |\n"
            f"| Django's rows | Redis | {beat('tocsin with Django')} | django-celery-beat: {beat('django-celery-beat')} |",
        ),
        (
            "How fast are workflows?",
            "A caller starts a workflow through the system's own client and waits for the result. A step is one empty activity. The table"
            " shows the time for a single caller, and the workflows per second for 32 concurrent callers.\n\n"
            f"| | 1 step, alone | 1 step, 32 callers | 10 steps, alone | 10 steps, 32 callers |\n|---|---:|---:|---:|---:|{workflows}\n\n"
            "DBOS is a library that runs workflows in the caller's process. With one step and 32 callers, tocsin's best rate is"
            f" {own / peer:.2f} times the best rate of DBOS.{temporal_note}"
            f" Starting a workflow costs tocsin's client {value('workflow start, CPU of the client')} ms of CPU."
            + (_backlog(results) if "backlog" in results else "")
            + (_values(results) if "values" in results else ""),
        ),
        (
            "What do ten million jobs cost?",
            f"Compared with an empty database, a run needs {peak['narrow, CPU of a run']['ratio']:.1f} times as much CPU in"
            f" [a burst of {value('narrow, jobs called')}](../internals/benchmarks.md#the-peak), and"
            f" {size['100 a second, CPU of a run']['ratio']:.1f} times as much at"
            " [a steady 100 runs a second](../internals/benchmarks.md#ten-million-jobs)."
            " [Capacity planning](capacity.md#storage) lists the storage that the jobs need.\n\n"
            f"One API process would need {hours[0]} to create ten million plain jobs, or {hours[1]} for usual jobs. These times are"
            f" extrapolated from creating {large} jobs. `tocsin apply` creates {value('apply, rate')} jobs a second.",
        ),
        (
            "What does a run cost?",
            "These figures add up the CPU time of the node, the worker, PostgreSQL and RabbitMQ. In a burst, a run costs"
            f" {both('large burst, CPU of a run', ' µs')}. Under a steady load, a run costs {value('100 a second, CPU of a run')} µs at"
            f" 100 runs a second, and {value('500 a second, CPU of a run')} µs at 500. In the history, a run takes"
            f" {both('large burst, a run in the history', ' bytes')}.",
        ),
    ]


if __name__ == "__main__":
    write()
