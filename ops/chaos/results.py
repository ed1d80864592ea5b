"""Summary table of several seeds."""

from __future__ import annotations

from collections import Counter
from typing import Any

from chaos.judge import VERDICTS

BROKEN = "broken"  # not a verdict: the harness itself failed


def table(results: list[dict[str, Any]]) -> str:
    """Format one line per seed with its worst lateness, followed by the totals of faults and verdicts."""
    lines = [
        f"{'seed':>6} {'faults':>6} {'jobs':>5} {'runs':>6} {'calm p99':>9} {'max':>8} {'near p99':>9} {'max':>8}  verdict"
    ]
    lines += [
        f"{result['seed']:>6} {len(result.get('faults', ())):>6} {result.get('jobs', 0):>5} {result.get('runs', 0):>6}"
        f" {_seconds(result, 'calm_p99'):>9} {_seconds(result, 'calm_max'):>8}"
        f" {_seconds(result, 'near_p99'):>9} {_seconds(result, 'near_max'):>8}  {_words(result['verdicts'])}"
        for result in results
    ]
    kinds = Counter(kind for result in results for kind in result.get("faults", ()))
    lines.append("faults: " + ", ".join(f"{kind} {count}" for kind, count in sorted(kinds.items())))
    total = Counter[str]()
    for result in results:
        total.update(result["verdicts"])
    lines.append("verdicts: " + ", ".join(f"{verdict} {total[verdict]}" for verdict in (*VERDICTS, BROKEN)))
    runs = sum(result.get("runs", 0) for result in results)
    lines.append(f"{len(results)} seeds, {runs} runs, {sum(total.values())} violations")
    return "\n".join(lines)


def _seconds(result: dict[str, Any], name: str) -> str:
    value = result.get(name)
    return "-" if value is None else f"{value:.2f} s"


def _words(verdicts: dict[str, int]) -> str:
    return ", ".join(f"{name} {count}" for name, count in sorted(verdicts.items())) or "none"
