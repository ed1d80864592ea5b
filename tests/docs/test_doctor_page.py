"""docs/operation/doctor.md explains every kind of finding, with its level and its remedy."""

from __future__ import annotations

import re

from tests.support.paths import ROOT
from tocsin.diagnosis.findings import KINDS

PAGE = ROOT / "docs/operation/doctor.md"


def test_page_has_every_code_with_its_level_and_remedy() -> None:
    rows = re.findall(r"^\| `(\w+)` \| (\w+) \| [^|]+ \| [^|]+ \|$", PAGE.read_text(), re.MULTILINE)
    assert sorted(rows) == sorted((code, kind.level.value) for code, kind in KINDS.items())
