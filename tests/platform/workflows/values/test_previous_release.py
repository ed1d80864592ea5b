"""Generated values have the stored form that release 0.5.0 gives them, or get the same refusal, by its rules."""

import importlib
import json
import os
import random
import sys
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis import strategies as st
from pydantic import SecretStr, ValidationError

from tests.platform.workflows.values.generated_types import SCALARS, TYPES
from tests.platform.workflows.values.test_data import described, rules, taking
from tests.support import previous
from tocsin.workflows.values import data

STRAYS = [
    None, True, 1, 1.0, "1", "é", "\ud800", b"\0", float("nan"), {1: 1, "1": 2}, {"tocsin/class": "x"}, {"b", "a"},
    (1,), SecretStr("s"), datetime(2027, 1, 1, tzinfo=UTC),
]  # fmt: skip


@pytest.fixture(scope="module")
def old_data(tmp_path_factory):
    """The module `data` of 0.5.0 under another name, so that both releases can encode the same objects."""
    source = Path(previous.unpack("7b7bb463")["PYTHONPATH"].split(os.pathsep)[0], "tocsin/workflows/values")
    package = tmp_path_factory.mktemp("previous") / "values_0_5"
    package.mkdir()
    for file in source.glob("*.py"):
        (package / file.name).write_text(file.read_text().replace("tocsin.workflows.values", package.name))
    sys.path.append(str(package.parent))
    yield importlib.import_module("values_0_5.data")
    sys.path.remove(str(package.parent))


def outcome(module, annotation, value, place):
    """Return the stored text and the received value, as far as they exist, and the error."""
    function, steps = taking(annotation), []
    try:
        if place == "argument":
            steps.append(json.dumps(module.pack(function, [value], {})))
            received = module.unpack(function, json.loads(steps[0]))[0][0]
        else:
            steps.append(json.dumps(module.pack_result(function, value, is_public=place == "public result")))
            received = module.result_of(function, json.loads(steps[0]))
    except Exception as error:
        return steps, f"{type(error).__name__}: {error}"
    return [*steps, described(received)], None


def combinations(annotation, values, dice):
    """Yield the values alone and in collections, where one item may not fit the annotation."""
    yield from ((annotation, value) for value in values)
    for _ in values:
        items = dice.choices(values, k=dice.randint(1, 4))
        if dice.random() < 0.3:
            items.insert(dice.randint(0, len(items)), dice.choice(STRAYS))
        yield list[annotation], items
        yield dict[str, annotation | None], {f"key{n}": item for n, item in enumerate(items)}
        yield dice.choice([Any, list[dict[str, Any]]]), [{"part": item} for item in items]


@pytest.mark.parametrize(
    "count", [pytest.param(6000, marks=pytest.mark.slow), pytest.param(100_000, marks=pytest.mark.long)]
)
def test_values_have_the_form_or_the_refusal_of_release_0_5(old_data, count):
    counts, dice = Counter(), random.Random(count)

    @seed(count)
    @settings(
        max_examples=count // 20,
        database=None,
        deadline=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(st.data())
    def compare(draws):
        generated, values = draws.draw(TYPES | SCALARS), []
        for _ in range(6):
            with suppress(ValidationError):  # a strict model does not accept all values of its fields' types
                values.append(draws.draw(generated.values))
        for annotation, value in combinations(generated.annotation, values, dice):
            place = dice.choice(["argument", "result", "public result"])
            with rules(min(dice.randint(2, 20), 6)):
                steps, error = outcome(old_data, annotation, value, place)
                assert outcome(data, annotation, value, place) == (steps, error), (annotation, value, place)
            counts["refused" if error else "tagged" if "tocsin/class" in steps[0] else "plain"] += 1

    compare()
    print(dict(counts))
    assert counts.total() >= count
    assert counts.keys() == {"plain", "tagged", "refused"}
