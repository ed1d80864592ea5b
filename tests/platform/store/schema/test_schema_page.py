"""The documented schema is that of a migrated database."""

from __future__ import annotations

import re

import pytest

import schema_page
from tests.support.paths import ROOT
from tocsin.store.schema.tables import metadata
from tocsin.store.shards import connect


@pytest.mark.slow
def test_schema_file_is_current(database_url: str) -> None:
    with connect(database_url) as conn:
        assert schema_page.render(conn) == (ROOT / "docs/internals/schema.sql").read_text(), "run: make docs"


def test_every_table_is_explained() -> None:
    assert [name for name, table in metadata.tables.items() if not table.comment] == []


@pytest.mark.slow
def test_every_index_is_named_by_a_statement() -> None:
    indexes = {index.name for table in metadata.tables.values() for index in table.indexes}
    unnamed = indexes - schema_page.index_users().keys()
    assert unnamed == set()


def test_arrows_of_the_diagram_follow_the_keys() -> None:
    diagram = (
        (ROOT / "docs/internals/architecture.md")
        .read_text()
        .partition("```text\nspecs")[2]
        .partition("```")[0]
    )
    branches = re.findall(
        r"(?m)^(.*)[┬├└]─► (\w+)", diagram.replace("└─► runs ──┬", "└─► runs\n" + " " * 28 + "┬")
    )
    assert len(branches) == 12
    for before, name in branches:
        key = {"partition_id", "job_id", *(["scheduled_at"] if len(before) > 20 else [])}
        assert key <= set(metadata.tables[name].c.keys()), name
