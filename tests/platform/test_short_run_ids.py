"""Short run IDs."""

from __future__ import annotations

import random
from uuid import UUID

from tocsin.ids import RunKey, own_run
from tocsin.short_run_ids import parse_short_run_id, short_run_id

LAST_US = (1 << 32) * 1_000_000 - 1


def test_short_id_contains_partition_and_second() -> None:
    generator = random.Random(1)
    for micros in (0, LAST_US, *(generator.randrange(LAST_US) for _ in range(500))):
        key = RunKey(UUID(int=generator.getrandbits(128)), micros)
        assert parse_short_run_id(short_run_id(key)) == (
            key.partition,
            key.scheduled_at.replace(microsecond=0),
        )


def test_activities_of_one_second_have_different_ids() -> None:
    workflow = RunKey(UUID(int=7), 1_800_000_000_000_000)
    assert len({short_run_id(own_run(workflow, number)) for number in range(1000)}) == 1000


def test_run_of_the_far_future_keeps_its_full_id() -> None:
    key = RunKey(UUID(int=7), LAST_US + 1)
    assert short_run_id(key) == str(key)


def test_other_texts_are_not_short_ids() -> None:
    for text in (
        "",
        "run_",
        "run_" + "0" * 46,
        "run_" + "u" * 14,
        "run_" + "0" * 14 + "\n",
        "job_" + "0" * 14,
    ):
        assert parse_short_run_id(text) is None
