"""The message types of model SDKs, and the classes of the guide's recipes, arrive equal."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import previous
from tests.support.manual import blocks
from tests.support.paths import ROOT
from tests.support.tools import cached, install_packages

pytestmark = pytest.mark.slow

_RECIPE_CHECK = """
from tocsin.workflows import testing

assert testing.run(price, 1000).result == 1200
frame = pandas.DataFrame({"item": ["tea", "milk"], "price": [0.25, 1.5], "count": [1, 2]})
values = (Point(1, 2), User("Ada"), Duration(seconds=90), frame)
Values = tuple[StoredPoint, StoredUser, StoredDuration, StoredFrame]

@activity
def echo(values: Values) -> Values:
    return values

@workflow
async def relay(values: Values) -> Values:
    return await echo(await echo(values))

received = testing.run(relay, values).value
assert received[:3] == values[:3] and received[3].equals(frame), received
"""


def run_with(packages, *arguments, release=previous.THIS_RELEASE):
    """Run Python with further packages, and return its output."""
    directory = cached("-".join(packages), lambda target: install_packages(target, *packages))
    path = os.pathsep.join(filter(None, (release["PYTHONPATH"], str(directory))))
    process = subprocess.run(
        [sys.executable, "-P", *arguments],
        env=os.environ | {"PYTHONPATH": path},
        capture_output=True,
        text=True,
        check=False,
    )
    assert process.returncode == 0, process.stderr[-3000:]
    return process.stdout


def outcomes(count, **options):
    script = Path(__file__).with_name("library_values.py")
    lines = run_with(("openai", "anthropic", "langchain-core"), script, str(count), **options).splitlines()
    return {name: counts for line in lines for name, counts in json.loads(line).items()}


@pytest.mark.long
@pytest.mark.parametrize("count", [pytest.param(15, marks=pytest.mark.gate), 300])
def test_messages_of_model_libraries_are_equal_at_each_stop(count):
    by_type = outcomes(count)
    assert by_type == dict.fromkeys(by_type, {"equal": count})  # noqa: RUF024
    assert len(by_type) == 8


@pytest.mark.long
def test_libraries_find_the_faults_of_release_0_6():
    by_type = outcomes(40, release=previous.unpack("a7d4fa77"))
    print(by_type)
    assert {"emptied", "lost key"} <= {
        outcome.rpartition(": ")[2] for counts in by_type.values() for outcome in counts
    }


def test_recipes_of_the_guide_arrive_equal(tmp_path):
    script = tmp_path / "recipes.py"
    script.write_text("\n".join(blocks(ROOT / "docs/guides/own-types.md", "python")) + _RECIPE_CHECK)
    run_with(("pandas",), script)
