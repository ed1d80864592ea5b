"""A step gets its random numbers again from its record, however many it has drawn."""

from __future__ import annotations

import json
from random import Random

from hypothesis import given
from hypothesis import strategies as st

from tocsin.workflows.engine.random_numbers import RandomNumbers
from tocsin.workflows.history.rules import Rules

DRAWS = {
    "ids": lambda generator, count: [generator.getrandbits(128) for _ in range(count)],
    "fractions": lambda generator, count: [generator.random() for _ in range(count)],
    "sample": lambda generator, count: generator.sample(range(count), count),
    "bytes": lambda generator, count: generator.randbytes(count * 7),
    "seed": lambda generator, count: generator.seed(count),
}
counts = st.sampled_from([0, 1, 31, 32, 33, 129, 300])
programs = st.lists(st.tuples(st.sampled_from(sorted(DRAWS)), counts), max_size=4)


def draw(generator, program):
    return [DRAWS[name](generator, count) for name, count in program]


def repaired(numbers, seed):
    repair = RandomNumbers("workflow")
    repair.redraw(seed, numbers.drawn)
    return repair


@given(programs, programs)
def test_two_repairs_repeat_the_numbers_of_a_step(program, correction):
    original = RandomNumbers("workflow")
    values = draw(original.generator, program)
    assert values == draw(Random("workflow"), program)
    first = repaired(original, "first")
    assert draw(first.generator, program) == values
    further_values = draw(first.generator, correction)
    assert draw(repaired(first, "second").generator, program + correction) == values + further_values


def test_corrected_step_does_not_draw_the_numbers_of_the_next_step():
    original = RandomNumbers("workflow")
    ids = [original.uuid4() for _ in range(100)]
    repair = repaired(original, "repair")
    original.begin_step()
    next_id = original.uuid4()
    assert [repair.uuid4() for _ in range(100)] == ids
    assert repair.uuid4() not in [*ids, next_id]


def test_step_repeats_a_gaussian_number_after_one_of_an_earlier_step():
    original = RandomNumbers("workflow")
    original.generator.gauss(100, 10)
    original.begin_step()
    price = original.generator.gauss(100, 10)
    assert repaired(original, "repair").generator.gauss(100, 10) == price


def test_earlier_rules_keep_the_gaussian_numbers_of_python():
    generator, expected = RandomNumbers("workflow", Rules(6)).generator, Random("workflow")
    assert [generator.gauss() for _ in range(3)] == [expected.gauss() for _ in range(3)]


def test_side_effect_takes_no_repeated_number():
    original = RandomNumbers("workflow")
    ids = [original.uuid4() for _ in range(100)]
    repair = repaired(original, "repair")
    for expected in ids:
        with repair.restored():
            repair.uuid4()
        assert repair.uuid4() == expected
    assert repair.drawn == original.drawn


def test_record_of_a_large_step_is_small():
    numbers = RandomNumbers("workflow")
    numbers.generator.shuffle(list(range(100_000)))
    assert len(json.dumps(numbers.drawn)) < 5000
