"""The benchmarks work: in their small form, on real servers, with every figure that they promise."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT

pytestmark = pytest.mark.long

BENCH = ROOT / "ops/bench"
FIGURES = {
    "clients": [
        "tocsin, 10-step, rate",
        "DBOS, 10-step, alone",
        "tocsin, query, alone",
        "apply, rate",
        "one-off job, rate",
    ],
    "backlog": [
        "tocsin, 1-step backlog, rate",
        "tocsin, 10-step backlog, CPU",
        "DBOS, 10-step backlog, rate",
        "Absurd, 10-step backlog, rate",
    ],
    "values": ["tocsin, a workflow gathers 200 children", "DBOS, a workflow gathers 200 children"],
    "large-values": ["2 with 1.6 MB, time", "2 with 1.6 MB, memory of the worker"],
    "shapes": ["usual, burst, lateness p99", "plain, large burst, CPU of a run"],
    "peak": ["narrow, CPU of a run", "wide, lateness p99", "crash, jobs called", "serial, firing"],
    "beats": ["tocsin, lateness p99", "RedBeat, lateness p99", "a loop of `apply_async`, time"],
    "spread": ["100 a second, CPU of a run", "500 a second, lateness p99"],
    "neighbours": ["Redis, while the runs wait, lateness p99", "Redis, all runs succeed after the recovery"],
    "size": ["page Runs, p95", "burst, CPU of a run", "100 a second, lateness p99"],
    "apply": ["apply, new", "apply, unchanged", "apply, changed", "apply, removed"],
    "streams": ["delay, 2 concurrent, p99", "items without pauses"],
    "shard-move": ["pause of writes", "whole move"],
}


@pytest.mark.parametrize("name", FIGURES)
def test_small_form(name: str, tmp_path: Path) -> None:
    env = {**os.environ, "TOCSIN_BENCH_OUT": str(tmp_path)}
    command = [sys.executable, str(BENCH / "all.py"), "--small", "--only", name]
    done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-4000:]
    figures = [json.loads(line) for line in (tmp_path / "results.jsonl").read_text().splitlines()]
    by_name = {figure["figure"]: figure for figure in figures}
    assert by_name.keys() >= set(FIGURES[name])
    assert all(figure["value"] > 0 for figure in figures if figure["figure"] in FIGURES[name]), figures
    assert "Python" in figures[0]["machine"]
    assert (tmp_path / "docs" / "operation/performance.md").read_text().count("?**") == 6
