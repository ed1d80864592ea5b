"""docs/performance.md: the figures of the last run of each benchmark, with pictures. And docs/capacity.md.

    python ops/bench/page.py

What is kept lies in docs/performance/figures.json, and the page is made of that alone, so that a benchmark can run
by itself and the page never says what no file says. Pictures need matplotlib; they are drawn when a benchmark ran.
"""

from __future__ import annotations

import json
import statistics
from collections import defaultdict
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import capacity

_DOCS = Path(__file__).resolve().parents[2] / "docs"
_KEPT = _DOCS / "performance" / "figures.json"
_PAGE = _DOCS / "performance.md"

# In the order of the page: the name, its title, and what was done.
CHAPTERS = {
    "emission": ("Firing", "Due triggers become committed runs and confirmed messages, as fast as one node can."),
    "peers": (
        "Beside others",
        "Schedulers send as many entries as they can. What a tocsin node sends is a committed run, which a worker then "
        "claims; the others send the task itself.\n\nWorkers do as many tasks as they can that do nothing. For tocsin that "
        "is a run that is claimed, does nothing, and is recorded. Its HTTP runs call a server beside it.",
    ),
    "workflows": (
        "Workflows",
        "Beside DBOS on the same PostgreSQL: workflows of steps that do nothing, worked off by one process, then started at "
        "a steady rate through the whole platform. Then many activities at once, and many timers that fire in one second.",
    ),
    "steady": ("1,000 runs a second", "All due at the same instant of each second; one worker."),
    "peak": ("2,000 runs a second", "The same with two workers: about what two cores can do."),
    "failures": ("One call in five fails", "The target refuses a fifth of the runs once; each is tried again after the usual backoff of up to 10 s."),
    "shards": ("Two shards, two nodes", "1,000 runs a second over two databases."),
    "endurance": ("Endurance", "1,000 runs a second without a pause; checkpoints and autovacuum as they are by default."),
    "tiers": (
        "Tiers",
        "The top of a minute with a long tail of durations, while `batch` has a backlog; a worker for each tier. What had "
        "not started when the minute was over counts as late as it was then.",
    ),
    "dead-host": ("A dead host", "Runs that call a live host, due at the instant at which thousands call one that does not answer."),
    "logs": ("Logs", "Following what a container prints, and what one costs that prints without end."),
    "console": ("Web console", "Time of each page on the server, one request after the other; one run in fifty has failed. Not included is the first request, which reads from the disk: for the calendar it takes a second or more."),
    "size": ("Ten million jobs", "What jobs cost that are not due: each figure beside the same with few jobs."),
}  # fmt: skip

_HEAD = """# Performance

{summary}

Everything runs on one machine: PostgreSQL with fsync, RabbitMQ with a durable quorum queue, nodes, workers and the
HTTP server that they call. Machines differ and are noisy, so look at the ratios: *beside* is the figure divided by its
reference, which was measured in the same run. What a run costs in CPU is what [capacity.md](capacity.md) reckons with.

`make bench` measures all this in about three hours and writes this page and that one; it installs the servers with apt, as
`make test` does. `make bench ARGS="--only peak"` measures one chapter. For a load of your own, after either:

```console
$ .venv/bin/python ops/bench/endurance.py --rate 300 --seconds 60 --workers 1
```
"""

Kept = dict[str, dict[str, Any]]


def medians(lines: list[dict[str, Any]]) -> Kept:
    """By benchmark: the median of each figure with its least and its greatest value."""
    seen: dict[str, dict[tuple[str, str], list[dict[str, Any]]]] = defaultdict(lambda: defaultdict(list))
    for line in lines:
        seen[line["bench"]][line["figure"], line["unit"]].append(line)
    made: Kept = {}
    for bench, figures in seen.items():
        rows = []
        for (figure, unit), found in figures.items():
            values = [line["value"] for line in found]
            ratios = [line["ratio"] for line in found if line["ratio"] is not None]
            rows.append(
                {
                    "figure": figure,
                    "unit": unit,
                    "median": statistics.median(values),
                    "least": min(values),
                    "greatest": max(values),
                    "ratio": statistics.median(ratios) if ratios else None,
                    "conditions": found[-1]["conditions"],
                }
            )
        machine = next(iter(figures.values()))[-1]["machine"]
        made[bench] = {"date": f"{datetime.now(UTC):%Y-%m-%d}", "machine": machine, "figures": rows}
    return made


def summary(kept: Kept) -> str:
    """For the terminal."""
    rows = [
        f"{bench:<10} {row['figure']:<40} {row['median']:>14,.2f} {row['unit']:<14}"
        f" {row['least']:,.2f} to {row['greatest']:,.2f}"
        for bench, found in kept.items()
        for row in found["figures"]
    ]
    return "median, least and greatest\n" + "\n".join(rows)


def keep(new: Kept, out: Path) -> None:
    """Put these in the place of what is kept of the same benchmarks, draw, and write the page."""
    kept: Kept = json.loads(_KEPT.read_text()) if _KEPT.exists() else {}
    kept |= new
    _KEPT.parent.mkdir(exist_ok=True)
    _KEPT.write_text(json.dumps(kept, indent=1, sort_keys=True) + "\n")
    import pictures

    pictures.draw({name: kept[name] for name in new}, out, _KEPT.parent)
    write()


def write() -> None:
    """Make both pages of what is kept."""
    kept: Kept = json.loads(_KEPT.read_text())
    _PAGE.write_text(text(kept))
    if kept.keys() >= capacity.NEEDS:
        (_DOCS / "capacity.md").write_text(capacity.text(kept))


def text(kept: Kept) -> str:
    """The page."""
    parts = [_HEAD.format(summary=_in_short(kept))]
    for bench, (title, words) in CHAPTERS.items():
        if bench not in kept:
            continue
        found = kept[bench]
        parts.append(f"\n## {title}\n\n{words}\n")
        if (_KEPT.parent / f"{bench}.svg").exists():
            parts.append(f"\n![{title}](performance/{bench}.svg)\n")
        parts.append("\n| figure | value | unit | beside | conditions |\n|---|---:|---|---:|---|\n")
        for row in found["figures"]:
            ratio = "" if row["ratio"] is None else f"{row['ratio']:.2f} ×"
            parts.append(
                f"| {row['figure']} | {number(row['median'])} | {row['unit']} | {ratio} | {row['conditions']} |\n"
            )
        parts.append(f"\n{found['date']}; {found['machine']}\n")
    return "".join(parts)


def _in_short(kept: Kept) -> str:
    """The answer to how fast it is."""
    rows = {row["figure"]: row for row in kept["peak"]["figures"]}
    done, late = rows["end to end, ended in time"], rows["end to end, start lateness p99"]
    cores = kept["peak"]["machine"].partition(",")[0]
    return (
        f"**{number(done['median'])} HTTP runs a second on {cores}**, PostgreSQL and RabbitMQ included, 99 in 100 started"
        f" within {late['median']:.1f} s of their time."
    )


def number(value: float) -> str:
    """Three digits that count, no more."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"


if __name__ == "__main__":
    write()
