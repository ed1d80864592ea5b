"""The burst simulation, and the pages generated from measurements."""

from __future__ import annotations

import json
import sys
from dataclasses import replace

import pytest

from tests.support.paths import ROOT

sys.path.append(str(ROOT / "ops/bench"))  # last, so that its modules do not shadow those of the tests

import capacity
import page
from simulation import FLOOR, Station, fair, lateness, percentile

KEPT = json.loads((ROOT / "docs/internals/figures.json").read_text())
MACHINE = {"machine": "m", "key_exchange": "X25519", "calibration": 100.0}


def station(cost: float, processes: int = 1, host: str = "one") -> Station:
    return Station(name="it", cost=cost, processes=processes, host=host)


@pytest.mark.parametrize(
    ("wanted", "there", "given"),
    [
        ([1.0, 1.0], 4.0, [1.0, 1.0]),
        ([5.0, 1.0], 4.0, [3.0, 1.0]),
        ([5.0, 5.0, 0.0], 4.0, [2.0, 2.0, 0.0]),
        ([0.0], 4.0, [0.0]),
    ],
)
def test_cores_are_shared_fairly(wanted: list[float], there: float, given: list[float]) -> None:
    assert fair(wanted, there) == pytest.approx(given)


def test_burst_starts_as_fast_as_its_slowest_station() -> None:
    """1,000 runs of 1 ms on one core: the last starts after a second, half of them after half a second."""
    delays = lateness([(0.0, 1000.0)], [station(0.0001), station(0.001)], {"one": 2.0})
    assert sum(amount for _, amount in delays) == pytest.approx(1000)
    assert percentile(delays, 0.5) == pytest.approx(0.5 + FLOOR, abs=0.03)
    assert percentile(delays, 1.0) == pytest.approx(1.0 + FLOOR, abs=0.03)


def test_more_processes_help_only_while_there_are_cores() -> None:
    times = [
        percentile(lateness([(0.0, 1000.0)], [station(0.001, processes)], {"one": 2.0}), 1.0)
        for processes in (1, 2, 4)
    ]
    assert times[0] > 1.9 * times[1] - 2 * FLOOR
    assert times[1] == pytest.approx(times[2])


def test_run_due_later_does_not_wait_forever() -> None:
    delays = lateness([(0.0, 10.0), (3600.0, 10.0)], [station(0.001)], {"one": 1.0})
    assert percentile(delays, 1.0) < 0.1


def test_simulation_matches_the_measurements() -> None:
    for name, _, measured, simulated in capacity.measured(KEPT):
        assert 0.5 < simulated[0] / measured[0] < 2, name
        assert simulated[1] == pytest.approx(measured[1], rel=0.25), name


def test_smallest_cluster_misses_the_goal_with_a_fifth_fewer_workers() -> None:
    cost = {"node": 100e-6, "postgres": 400e-6, "rabbitmq": 50e-6, "worker": 1000e-6, "wal": 20e-6}
    cluster = capacity.smallest_cluster(cost)
    smaller = replace(cluster, workers=int(cluster.workers * 0.8))
    assert capacity.simulated(cost, cluster, capacity.PEAK)[1] <= capacity.GOAL
    assert capacity.simulated(cost, smaller, capacity.PEAK)[1] > capacity.GOAL


@pytest.mark.long
def test_pages_are_made_of_the_kept_figures() -> None:
    """Red when a figure or a text changed: `python ops/bench/page.py` writes both pages."""
    assert (ROOT / "docs/operation/performance.md").read_text() == page.text(KEPT)
    assert (ROOT / "docs/internals/benchmarks.md").read_text() == page.tables(KEPT)
    assert (ROOT / "docs/operation/capacity.md").read_text() == capacity.text(KEPT)


def test_pages_name_figures_of_another_commit_or_machine() -> None:
    uniform = {name: result | {"commit": "abc", "machine": "2 cores"} for name, result in KEPT.items()}
    assert "All figures are from commit abc and one machine: 2 cores." in page.tables(uniform)
    assert "Measured " not in page.tables(uniform)

    mixed = uniform | {"streams": uniform["streams"] | {"commit": "def", "machine": "8 cores"}}
    assert "Most figures are from commit abc and one machine: 2 cores." in page.tables(mixed)
    assert page.tables(mixed).count("Measured at commit def. Measured on another machine.") == 1
    assert "All figures are from commit abc" in page.text(mixed)


def test_page_shows_the_backlog_only_with_its_figures() -> None:
    line = {"bench": "backlog", "unit": "/s", "conditions": "c", **MACHINE}
    lines = [
        {
            **line,
            "figure": f"{system}, {steps}-step backlog, rate",
            "value": rate / steps,
            "ratio": rate / 2000,
        }
        for system, rate in (("tocsin", 5000), ("DBOS", 1000), ("Absurd", 2000))
        for steps in (1, 10)
    ]
    without_backlog = {name: result for name, result in KEPT.items() if name != "backlog"}
    assert "backlog" not in page.text(without_backlog).lower()
    text = page.text(without_backlog | {"backlog": page.medians(lines)["backlog"] | {"commit": "c"}})
    assert "2.5 times as fast as Absurd for workflows of one step" in text
    assert "| tocsin | 5,000/s | 500/s |\n| Absurd | 2,000/s | 200/s |\n| DBOS | 1,000/s | 100/s |" in text


@pytest.mark.parametrize(
    ("lateness", "sentences"),
    [
        ({100: 0.2, 500: 1.9}, "is 500 plain runs a second, of which 99 % start within 1.9 s.\n"),
        (
            {100: 0.2, 500: 0.31, 1000: 2.79},
            "is 500 plain runs a second, of which 99 % start within 0.4 s. At 1,000 a second, that takes 2.8 s.\n",
        ),
        ({100: 0.2, 500: 2.1, 1000: 1.5}, "is 100 plain runs a second"),
    ],
)
def test_page_quotes_the_highest_steady_rate_that_holds(lateness, sentences) -> None:
    figures = [row for row in KEPT["spread"]["figures"] if "lateness" not in row["figure"]]
    figures += [
        {"figure": f"{rate} a second, lateness p99", "median": p99, "samples": 1}
        for rate, p99 in lateness.items()
    ]
    assert sentences in page.text(KEPT | {"spread": KEPT["spread"] | {"figures": figures}})


def test_figure_of_several_runs_is_their_median() -> None:
    line = {"bench": "b", "figure": "f", "unit": "s", "conditions": "c", **MACHINE}
    lines = [{**line, "value": value, "ratio": value / 2} for value in (3.0, 1.0, 10.0)]
    (row,) = page.medians(lines)["b"]["figures"]
    assert (row["median"], row["least"], row["greatest"], row["ratio"]) == (3.0, 1.0, 10.0, 1.5)
