"""Charts of docs/performance.md, drawn with matplotlib from the saved benchmark data as SVG and PNG."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import matplotlib as mpl

mpl.use("Agg")
mpl.rcParams["svg.hashsalt"] = "tocsin"  # a fixed salt makes the files reproducible

from matplotlib import pyplot as plt  # noqa: E402
from matplotlib.axes import Axes  # noqa: E402

_INK, _SECOND, _PALE = "#1f4e79", "#c55a11", "#9dc3e6"


def draw(results: dict[str, dict[str, Any]], out: Path, into: Path) -> None:
    """Draw the charts of the benchmarks in `results` that have one."""
    for bench, result in results.items():
        curves = out / f"{bench}-curves.json"
        if bench == "peers":
            _save(into / bench, 2, partial(_bars, result=result))
        elif bench == "endurance" and curves.exists():
            samples = json.loads(curves.read_text())
            _save(into / bench, 3, partial(_curves, samples=samples))


def _save(file: Path, rows: int, paint: Callable[[list[Axes]], None]) -> None:
    figure, axes = plt.subplots(rows, 1, figsize=(8, 2.4 * rows), layout="constrained")
    paint(list(axes))
    figure.savefig(file.with_suffix(".svg"), metadata={"Date": None})
    plt.close(figure)


def _bars(axes: list[Axes], result: dict[str, Any]) -> None:
    """Draw bar charts of entries sent per second and of runs or tasks executed per second."""
    rows = {row["figure"]: row["median"] for row in result["figures"]}
    send_rates = {
        name.removesuffix(", entries sent"): value for name, value in rows.items() if name.endswith("sent")
    }
    execution_rates = {
        name: value for name, value in rows.items() if not name.endswith("sent") and "beside" not in name
    }
    for axis, bars, title in (
        (axes[0], send_rates, "entries sent a second"),
        (axes[1], execution_rates, "executed a second"),
    ):
        names = sorted(bars, key=lambda name: bars[name])
        colours = [_INK if name.startswith("tocsin") else _PALE for name in names]
        container = axis.barh(names, [bars[name] for name in names], color=colours)
        axis.bar_label(container, fmt="{:,.0f}", padding=3)
        axis.set_xlim(0, max(bars.values()) * 1.15)
        axis.set_title(title, loc="left", fontsize=10)
        axis.spines[["top", "right"]].set_visible(False)


def _curves(axes: list[Axes], samples: dict[str, Any]) -> None:
    """Plot lateness, memory and table sizes over time in minutes."""
    lateness, sizes = samples["lateness"], samples["sizes"]
    axes[0].plot(
        [point["second"] / 60 for point in lateness],
        [point["p99"] for point in lateness],
        color=_SECOND,
        label="p99",
    )
    axes[0].plot(
        [point["second"] / 60 for point in lateness],
        [point["p50"] for point in lateness],
        color=_INK,
        label="p50",
    )
    axes[0].set_title(
        f"seconds from the scheduled time to the start, {samples['rate']:,} runs a second",
        loc="left",
        fontsize=10,
    )
    minutes = [point["second"] / 60 for point in sizes]
    for role in sizes[0]["memory"]:
        axes[1].plot(minutes, [point["memory"][role] for point in sizes], label=role)
    axes[1].set_title("memory of each process, MiB (PostgreSQL: its first)", loc="left", fontsize=10)
    axes[2].plot(
        minutes, [point["tables"] / 2**20 for point in sizes], color=_INK, label="tables and indexes, MiB"
    )
    axes[2].plot(minutes, [point["wal"] / 2**20 for point in sizes], color=_PALE, label="WAL written, MiB")
    axes[2].plot(
        minutes, [point["dead"] / 1000 for point in sizes], color=_SECOND, label="dead rows, thousands"
    )
    axes[2].set_xlabel("minutes")
    for axis in axes:
        axis.set_ylim(bottom=0)
        axis.legend(fontsize=8, frameon=False, ncols=3)
        axis.spines[["top", "right"]].set_visible(False)
