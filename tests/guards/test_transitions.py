"""Only `store/transitions` writes runs, and the manual's table of transitions names its statements."""

from __future__ import annotations

import re
from importlib import import_module
from pkgutil import iter_modules

from tests.guards.sources import all_modules, shown
from tests.support.paths import ROOT
from tocsin.store import transitions

_WRITES = re.compile(r"(UPDATE|INSERT INTO) runs\b|\b(update|insert)\(runs\)|\bruns\.(update|insert)\(\)")


def test_no_other_module_writes_runs() -> None:
    assert [
        shown(path)
        for path, source in all_modules()
        if _WRITES.search(source) and not {"transitions", "migrations"} & set(path.parts)
    ] == []


def test_table_of_transitions_names_every_statement() -> None:
    statements = {
        f"{module.name}.{name}"
        for module in iter_modules(transitions.__path__)
        for name, text in vars(import_module(f"{transitions.__name__}.{module.name}")).items()
        if module.name != "details"
        and name.isupper()
        and not name.startswith("_")
        and not name.endswith("_PARTS")
        if isinstance(text, str) and _WRITES.search(text)
    }
    table = (
        (ROOT / "docs/internals/architecture.md")
        .read_text()
        .partition("## States of a run")[2]
        .partition("\n## ")[0]
    )
    modules = "|".join(module.name for module in iter_modules(transitions.__path__))
    assert set(re.findall(rf"`((?:{modules})\.[A-Z_]+)`", table)) == statements
