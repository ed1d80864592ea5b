"""docs/operation/doctor.md lists every kind of finding under its level."""

from __future__ import annotations

import re

from tests.support.paths import ROOT
from tocsin.diagnosis.findings import KINDS

PAGE = ROOT / "docs/operation/doctor.md"


def test_page_has_every_code_with_its_level() -> None:
    levels = re.findall(r"^\*\*(\w+)\.\*\* ([^*]+)", PAGE.read_text(), re.MULTILINE)
    listed = [(code, level) for level, text in levels for code in re.findall(r"`(\w+)`", text)]
    assert sorted(listed) == sorted((code, kind.level.value) for code, kind in KINDS.items())
