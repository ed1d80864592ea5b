"""The judge of the peak's benchmark accepts only calls that keep tocsin's promises."""

from __future__ import annotations

import sys

import pytest

from tests.support.paths import ROOT

sys.path.append(str(ROOT / "ops/bench"))  # last, so that its modules do not shadow those of the tests

from peak import judge


def test_retries_and_calls_of_the_killed_worker_may_be_repeated() -> None:
    calls = [(0, 2.0, 503), (1, 1.0, 200), (0, 12.0, 200), (1, 31.0, 200)]
    assert judge(calls, 2, lost={1}) == ([1.0, 2.0], 1)


@pytest.mark.parametrize(
    ("calls", "violation"),
    [
        ([(0, 1.0, 200)], "had no successful call"),
        ([(0, 1.0, 200), (1, 1.0, 503)], "had no successful call"),
        ([(0, 1.0, 200), (1, -0.1, 200)], "were called early"),
        ([(0, 1.0, 200), (1, 1.0, 200), (1, 2.0, 200)], "were repeated without a reason"),
    ],
)
def test_broken_promise_ends_the_benchmark(calls: list[tuple[int, float, int]], violation: str) -> None:
    with pytest.raises(SystemExit, match=f"1 jobs {violation}, for example job-1"):
        judge(calls, 2, lost={0})
