"""`tocsin db upgrade` installs the database functions from their files."""

from __future__ import annotations

import shutil

import pytest

from tests.support import previous
from tests.support.command_line import tocsin
from tocsin.store.schema import functions, migrate
from tocsin.store.shards import connect

HORIZONS = {"copy_horizon", "live_horizon"}


def definitions(url: str) -> dict[str, str]:
    with connect(url) as conn:
        rows = conn.execute(
            "SELECT proname, pg_get_functiondef(oid) FROM pg_proc WHERE pronamespace = 'public'::regnamespace"
            " AND NOT EXISTS (SELECT FROM pg_depend WHERE objid = pg_proc.oid AND deptype = 'e')"
        )
        return {name: definition for name, definition in rows if name not in HORIZONS}


def test_every_function_has_a_file_and_is_installed_once(database_url):
    assert definitions(database_url).keys() == {path.stem for path in functions.DIRECTORY.glob("*.sql")}
    with connect(database_url) as conn:
        assert functions.install(conn) == []


@pytest.mark.parametrize(("revision", "changed"), [(migrate.head(), {"lineage_of"}), ("9999", set())])
def test_edited_file_is_installed_unless_the_schema_is_newer(
    database_url, tmp_path, monkeypatch, revision, changed
):
    monkeypatch.setattr(functions, "DIRECTORY", shutil.copytree(functions.DIRECTORY, tmp_path / "functions"))
    file, before = functions.DIRECTORY / "lineage_of.sql", definitions(database_url)
    file.write_text(file.read_text().replace("1000000", "1000"))
    with connect(database_url) as conn:
        conn.execute("UPDATE alembic_version SET version_num = %s", (revision,))
    migrate.upgrade(database_url, days_ahead=0)
    assert {name for name, _ in definitions(database_url).items() - before.items()} == changed


@pytest.mark.slow
def test_upgraded_database_has_the_functions_of_a_new_one_also_after_a_rollback(database_url, new_database):
    url = new_database(migrated=False)
    for release, is_equal in (
        (previous.unpack(), False),
        (previous.THIS_RELEASE, True),
        (previous.unpack(), True),
    ):
        assert tocsin("db", "upgrade", TOCSIN_DATABASE_URL=url, **release)[0] == 0
        assert (definitions(url) == definitions(database_url)) == is_equal
