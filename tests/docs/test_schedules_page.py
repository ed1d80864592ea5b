"""The examples of docs/reference/schedules.md are true."""

from __future__ import annotations

import re

import pytest
import yaml

from tests.support.paths import ROOT
from tocsin.schedules import describe, parse

_TEXT = (ROOT / "docs" / "reference/schedules.md").read_text(encoding="utf-8")
EXAMPLES = re.findall(r"^\| `(\{.*\})` \| (.*) \|$", _TEXT.split("## Examples")[1], re.M)


@pytest.mark.parametrize(("spec", "words"), EXAMPLES)
def test_examples_match_their_descriptions(spec: str, words: str) -> None:
    assert describe(parse(yaml.safe_load(spec))) == words


def test_table_was_found() -> None:
    assert len(EXAMPLES) >= 6
