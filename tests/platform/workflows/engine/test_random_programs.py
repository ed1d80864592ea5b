"""Random workflow programs take the same decisions in two processes; `random_programs` runs more of them."""

from __future__ import annotations

import gzip

import pytest

from tests.support.paths import DATA
from workflows.random_programs import differences, execute, second_process


def test_random_programs_decide_the_same_in_each_process() -> None:
    assert differences(float("inf"), seed=1, programs=60) == ({}, 60)


def test_workflows_that_began_on_python_311_continue() -> None:
    """The file has the programs 0 to 99 with their histories, as release 0.6.0 wrote them on Python 3.11."""
    histories = gzip.decompress((DATA / "previous/python_311_histories.jsonl.gz").read_bytes()).decode()
    with second_process() as other:
        assert other.communicate(histories)[0].splitlines() == ['""'] * 100


def test_further_programs_decide_the_same(search_seed: int) -> None:
    assert differences(float("inf"), search_seed, programs=500) == ({}, 500)


@pytest.mark.slow
def test_deliberate_difference_is_detected() -> None:
    with second_process() as other:
        assert execute("x = await note('pear')", 1, other) == ""
        difference = execute("x = await note(hash('pear'))", 1, other)
        assert other.stdin is not None
        other.stdin.close()
    assert "event 2 is 'activity scheduled random.note', but its args value now differs" in difference
