"""Chaos: seeds, one after the other, each on a cluster of its own.

    make chaos SEEDS=20            twenty seeds
    make chaos SEED=7              one seed again, with the evidence of each violation

Prints one line per seed and a final table, and appends one JSON line per seed to `ops/chaos/out/results.jsonl`. A
seed that the harness could not finish is reported as `broken`, and the next seed still runs. The exit code is 1 if
any seed has a violation or is broken.

Child processes always end with this process: it stops them itself on SIGINT and SIGTERM, and the tests' reaper
stops them after SIGKILL.
"""

from __future__ import annotations

import argparse
import json
import signal
import sys
import time
import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from chaos import faults
from chaos.cluster import Cluster, Shape
from chaos.evidence import explain
from chaos.results import BROKEN, table
from chaos.trial import Options, run
from tests.support.session import Session

OUT = Path(__file__).with_name("out")


@contextmanager
def cleaning_up() -> Iterator[None]:
    """Stop the processes started in this block, however this process ends, and report any that had to be killed."""
    session = Session()
    session.begin()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that context managers run
    try:
        yield
    finally:
        for leftover in session.end():
            print(f"was left, and is ended now: {leftover}", file=sys.stderr)


def _shape(options: argparse.Namespace) -> Shape:
    return Shape(
        rabbits=3 if options.broker == "rabbitmq" else 0,
        zookeepers=3 if options.coordinator == "zookeeper" else 1,
    )


class Clusters:
    """Provider of a cluster that seeds share until a violation occurs; the next seed then gets a new cluster."""

    def __init__(self, output_dir: Path, options: argparse.Namespace) -> None:
        self._place, self._options = output_dir, options
        self._shape = _shape(options)
        self._stack = ExitStack()
        self._current: Cluster | None = None
        self._count = 0

    def get(self) -> Cluster:
        """Return the running cluster, or start a new one."""
        if self._current is None:
            self._count += 1
            directory = self._place / f"cluster-{self._count}"
            directory.mkdir(parents=True)
            cluster = Cluster(directory, self._shape, mutant=self._options.mutant)
            self._current = self._stack.enter_context(cluster)
        return self._current

    def close(self) -> None:
        """Stop the cluster and keep its logs."""
        self._current = None
        self._stack.close()


def one(clusters: Clusters, seed: int, options: argparse.Namespace) -> dict[str, Any]:
    """Run one seed, then print, store and return its results."""
    names = [name for name in options.faults.split(",") if name]
    started, directory_name, report = time.monotonic(), "", ""
    try:
        cluster = clusters.get()
        directory_name = cluster.directory.name
        history, findings, figures = run(
            cluster,
            Options(
                seed=seed, seconds=options.seconds, names=names, size=options.size, hold=options.hold,
                outage=options.outage,
            ),
        )  # fmt: skip
        figures["verdicts"] = dict(Counter(finding.verdict for finding in findings))
        report = explain(history, findings)
    except Exception:
        figures = {"seed": seed, "verdicts": {BROKEN: 1}}
        report = traceback.format_exc()
    if figures["verdicts"]:
        clusters.close()
    figures |= {"mutant": options.mutant, "coordinator": options.coordinator, "files": directory_name}
    figures["seconds"] = round(time.monotonic() - started, 1)
    with (OUT / "results.jsonl").open("a") as file:
        file.write(json.dumps(figures) + "\n")
    print(json.dumps(figures), report, sep="\n", end="\n" if report else "", flush=True)
    return figures


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make chaos", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--first", type=int, default=1)
    parser.add_argument("--seed", type=int, help="this one only")
    parser.add_argument("--seconds", type=float, default=80, help="in which new faults come")
    parser.add_argument(
        "--faults", default="", help="comma separated, in this order; see docs/internals/testing.md"
    )
    parser.add_argument("--coordinator", choices=["zookeeper", "postgres"], default="zookeeper")
    parser.add_argument("--broker", choices=["rabbitmq", "database"], default="rabbitmq")
    parser.add_argument("--mutant", default="")
    parser.add_argument("--size", type=float, default=1.0, help="of the workload; 1 is some 350 jobs")
    parser.add_argument("--hold", type=float, default=6.0, help="seconds that most faults last")
    parser.add_argument("--outage", type=float, default=12.0, help="seconds that a total outage lasts")
    options = parser.parse_args()
    kinds = {name.partition(":")[0] for name in options.faults.split(",") if name}
    if unknown := kinds - faults.FULL.keys() - {"none"}:
        parser.error(
            f"no such fault: {', '.join(sorted(unknown))}; there are {', '.join(sorted(faults.FULL))}"
        )
    if impossible := sorted(kind for kind in kinds if not faults.is_possible(kind, _shape(options))):
        parser.error(f"{', '.join(impossible)} needs another --coordinator or --broker")
    return options


def main() -> int:
    """Run the seeds selected on the command line."""
    options = _arguments()
    last = options.first + options.seeds
    seeds = [options.seed] if options.seed is not None else range(options.first, last)
    output_dir, started = OUT / f"{datetime.now(UTC):%Y%m%d-%H%M%S}", time.monotonic()
    output_dir.mkdir(parents=True)
    with cleaning_up():
        clusters = Clusters(output_dir, options)
        try:
            results = [one(clusters, seed, options) for seed in seeds]
        finally:
            clusters.close()
    print(table(results), f"{time.monotonic() - started:.0f} s; files in {output_dir}", sep="\n")
    return 1 if any(result["verdicts"] for result in results) else 0


if __name__ == "__main__":
    sys.exit(main())
