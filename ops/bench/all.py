"""Run each benchmark in its own process, then print the median and range of every figure.

    python ops/bench/all.py [--iterations 1] [--small] [--main | --only NAME …]

A full run takes about two and a half hours. `--main` takes about 70 minutes and measures what docs/operation/performance.md and
docs/operation/capacity.md need. Figures are appended to ops/bench/out/results.jsonl, one JSON line each, and written to the
pages. Benchmarks that did not run keep their previous figures. `--small` takes minutes: it only checks that the
benchmarks work, gives no meaningful figures, and writes copies of the pages to ops/bench/out/docs.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import page
import report

_HERE = Path(__file__).parent


@dataclass(frozen=True, slots=True, kw_only=True)
class Bench:
    """Benchmark script with its arguments for a full run, a `--main` run and a `--small` run."""

    script: str
    full: tuple[str, ...] = ()
    main: tuple[str, ...] = ()
    small: tuple[str, ...] = ()


def _arguments(command_line: str) -> tuple[str, ...]:
    return tuple(command_line.split())


BENCHES = {
    "clients": Bench(
        script="clients",
        full=_arguments("--rounds 3 --seconds 10"),
        main=_arguments("--rounds 3"),
        small=_arguments("--seconds 0.3 --jobs 100"),
    ),
    "backlog": Bench(
        script="backlog", full=_arguments("--rounds 3"), main=_arguments("--rounds 3"), small=_arguments("--count 20")
    ),
    "values": Bench(
        script="values", full=_arguments("--rounds 3"), main=_arguments("--rounds 3"), small=_arguments("--scale 0.02")
    ),
    "large-values": Bench(script="large_values", small=_arguments("--records 16000 --workflows 2")),
    "shapes": Bench(
        script="shapes",
        full=_arguments("--rounds 3 --large-rounds 3"),
        main=_arguments("--rounds 3"),
        small=_arguments("--jobs 100 --large-jobs 300"),
    ),
    "peak": Bench(script="peak", small=_arguments("--jobs 20000 --burst 300 --nodes 2 --workers 2 --rounds 1")),
    "beats": Bench(
        script="beats",
        full=_arguments("--rounds 3"),
        main=_arguments("--rounds 3"),
        small=_arguments("--entries 100 --cases RedBeat tocsin"),
    ),
    "spread": Bench(script="spread", small=_arguments("--rates 100 500 --seconds 2")),
    "neighbours": Bench(script="neighbours", small=_arguments("--waiting 500 --seconds 1 --brokers redis")),
    "size": Bench(script="size", small=_arguments("--jobs 2000 --calls 3 --burst 100 --seconds 2")),
    "apply": Bench(script="apply", small=_arguments("--jobs 100")),
    "shard-move": Bench(script="shard_move", small=_arguments("--partitions 4 --jobs 100 --runs 2")),
    "delayed": Bench(script="delayed_tasks", small=_arguments("--waiting 500 --rate 100 --seconds 2")),
    "streams": Bench(script="streams", small=_arguments("--seconds 0.1 --readers 2")),
}  # fmt: skip


def main() -> int:
    """Run the selected benchmarks; return 1 if any of them fails."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--iterations", type=int, default=1)
    parser.add_argument("--small", action="store_true")
    parser.add_argument("--main", action="store_true")
    parser.add_argument("--only", nargs="*", choices=sorted(BENCHES), default=list(BENCHES))
    options = parser.parse_args()
    results = report.OUT / "results.jsonl"
    previous_count = len(_lines(results))
    failed = []
    for name in page.MAIN if options.main else options.only:
        bench = BENCHES[name]
        for _ in range(options.iterations):
            command = [
                sys.executable,
                str(_HERE / f"{bench.script}.py"),
                *(bench.small if options.small else bench.main if options.main else bench.full),
            ]
            if subprocess.run(command, check=False, env={**os.environ, "TOCSIN_BENCH_NAME": name}).returncode:
                failed.append(name)
    figures = page.medians([json.loads(line) for line in _lines(results)[previous_count:]])
    print(f"\n{options.iterations} iterations: {page.summary(figures)}")
    results_to_keep = {name: result for name, result in figures.items() if name not in failed}
    page.keep(results_to_keep, report.OUT / "docs" if options.small else page.DOCS)
    if failed:
        print(f"failed: {', '.join(failed)}", file=sys.stderr)
    return 1 if failed else 0


def _lines(file: Path) -> list[str]:
    return file.read_text().splitlines() if file.exists() else []


if __name__ == "__main__":
    sys.exit(main())
