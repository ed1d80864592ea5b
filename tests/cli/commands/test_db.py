"""`tocsin db`: an empty shard is behind, an upgraded one is not, an absent one is unreachable."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import pytest
from alembic import command

from tests.support.command_line import tocsin
from tests.support.databases import role_without_tables
from tocsin.config.settings import Settings
from tocsin.store.schema import migrate
from tocsin.store.schema.migrate import head
from tocsin.store.shards import connect, engine_for
from tocsin_api.routes.health import check_shards
from tocsin_cli.commands.db import upgrade_all
from tocsin_cli.failures import Failure

pytestmark = pytest.mark.gate


def db(verb: str, url: str) -> tuple[int, str, str]:
    return tocsin("db", verb, TOCSIN_DATABASE_URL=url)


@pytest.mark.slow
def test_upgrade_and_check(new_database: Callable[..., str]) -> None:
    first, second = new_database(migrated=False), new_database(migrated=False)
    url = f"0-511={first},512-1023={second}"
    assert db("check", url)[:2] == (1, "0-511\tempty\n512-1023\tempty\n")
    assert db("upgrade", url)[:2] == (0, f"0-511\t{head()}\n512-1023\t{head()}\n")
    assert db("check", url)[0] == 0


def test_schema_of_a_later_release_stays_as_it_is(database_url: str) -> None:
    with connect(database_url) as conn:
        conn.execute("UPDATE alembic_version SET version_num = '9999'")
    assert db("upgrade", database_url)[:2] == (0, "0-1023\t9999\n")
    assert db("check", database_url)[:2] == (0, "0-1023\t9999\n")


@pytest.mark.slow
def test_user_without_privileges_is_advised_to_connect_as_the_owner(new_database: Callable[..., str]) -> None:
    url = new_database(migrated=False)
    with connect(url) as conn:
        conn.execute("REVOKE CREATE ON SCHEMA public FROM PUBLIC")  # the default from PostgreSQL 15 on
        conn.execute("DROP ROLE IF EXISTS without_schema")
        conn.execute("CREATE ROLE without_schema LOGIN PASSWORD 'x'")
    parts = urlsplit(url)
    address = parts.netloc.rpartition("@")[2]
    code, _, error = db("upgrade", parts._replace(netloc=f"without_schema:x@{address}").geturl())
    assert code == 7
    assert "the database user may not change the schema: permission denied" in error


@pytest.fixture
def old(new_database: Callable[..., str]) -> str:
    """Provide a database that lacks columns of `runs`."""
    url = new_database(migrated=False)
    with engine_for(url).connect() as connection:
        command.upgrade(migrate.config(connection), "0004")
    return url


@pytest.mark.slow
def test_table_that_is_held_for_too_long_is_named(old: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TOCSIN_DATABASE_URL", old)
    monkeypatch.setattr(migrate, "_TRIES", 1)
    with connect(old, autocommit=False) as reader:
        reader.execute("SELECT FROM runs")
        with pytest.raises(Failure, match="a long transaction has locked a table") as refused:
            upgrade_all()
    assert refused.value.exit_code == 5


@pytest.mark.slow
def test_upgrade_waits_for_a_locked_table_without_blocking_others(old: str) -> None:
    with connect(old, autocommit=False) as reader, connect(old) as other, ThreadPoolExecutor(1) as pool:
        reader.execute("SELECT FROM runs")
        upgrading = pool.submit(db, "upgrade", old)
        waiting = "SELECT 1 FROM pg_locks WHERE NOT granted AND relation = 'runs'::regclass"
        while not other.execute(waiting).fetchone():
            assert not upgrading.done(), upgrading.result()
        other.execute("SET statement_timeout = '30s'")
        other.execute("SELECT FROM runs")  # queues behind the migration, which gives up
        assert not upgrading.done()
        reader.rollback()
        assert upgrading.result()[:2] == (0, f"0-1023\t{head()}\n")


@pytest.mark.slow
def test_absent_database_is_6_and_bad_settings_are_7() -> None:
    code, out, err = db("check", "postgresql://127.0.0.1:1/none")
    assert (code, out) == (6, "")
    assert "TOCSIN_DATABASE_URL" in err.splitlines()[-1]
    assert db("check", "mysql://x")[0] == 7


@pytest.mark.slow
def test_database_that_does_not_exist_is_to_be_created(new_database: Callable[..., str]) -> None:
    server = new_database(migrated=False).rpartition("/")[0]
    for arguments in (["db", "check"], ["db", "upgrade"], ["shard", "move", "1-2", "--to", "0-1023"]):
        code, _, err = tocsin(*arguments, TOCSIN_DATABASE_URL=f"{server}/nowhere")
        assert (code, 'fix: create the database on that server: CREATE DATABASE "nowhere"; then' in err) == (
            6,
            True,
        )


@pytest.mark.slow
def test_dry_run_lists_the_missing_migrations_and_changes_nothing(old: str, database_url: str) -> None:
    code, output, _ = tocsin(
        "db", "upgrade", "--dry-run", TOCSIN_DATABASE_URL=f"0-511={old},512-1023={database_url}"
    )
    rows = [line.split("\t") for line in output.splitlines()]
    assert code == 0
    assert rows[0] == ["0-511", "0005", "Secrets, and which jobs use them."]
    assert rows[-1][:2] == ["0-511", head()]
    assert db("check", old)[:2] == (1, "0-1023\t0004\n")


@pytest.mark.slow
def test_dry_run_reports_missing_rights(old: str) -> None:
    with role_without_tables(old) as url:
        code, _, error = tocsin("db", "upgrade", "--dry-run", TOCSIN_DATABASE_URL=url)
    assert code == 7
    assert "connect as the owner" in error


FIRST_CHANGE_TAKES_2_SECONDS = b"""
CREATE SEQUENCE public.changes;
CREATE FUNCTION public.delay() RETURNS event_trigger LANGUAGE plpgsql
    AS 'BEGIN IF nextval(''public.changes'') = 1 THEN PERFORM pg_sleep(2); END IF; END';
CREATE EVENT TRIGGER delay ON ddl_command_start EXECUTE FUNCTION public.delay();
"""


@pytest.mark.slow
def test_statement_timeout_of_a_managed_service_does_not_end_an_upgrade(old: str) -> None:
    with connect(old) as conn:
        conn.execute(FIRST_CHANGE_TAKES_2_SECONDS)
        conn.execute(f"ALTER DATABASE {conn.info.dbname} SET statement_timeout = '1900ms'".encode())
    assert db("upgrade", old)[:2] == (0, f"0-1023\t{head()}\n")


@pytest.fixture
def without_rights(database_url: str) -> Iterator[str]:
    """Provide the address of a migrated database for a role that may only connect."""
    with connect(database_url) as conn:
        conn.execute("CREATE ROLE without_rights LOGIN PASSWORD 'x'")
        yield f"postgresql://without_rights:x@{database_url.partition('@')[2]}"
        conn.execute("DROP ROLE without_rights")


@pytest.mark.slow
@pytest.mark.parametrize("command", ["db check", "doctor", "token create olga --role admin --here"])
def test_missing_rights_are_reported_with_their_fix(
    without_rights: str, redis_url: str, command: str
) -> None:
    code, output, error = tocsin(
        *command.split(), TOCSIN_DATABASE_URL=without_rights, TOCSIN_BROKER_URL=redis_url
    )
    assert code == (1 if command == "doctor" else 6)
    assert "grant the user of TOCSIN_DATABASE_URL its rights" in output + error


def test_api_is_not_ready_without_rights(without_rights: str) -> None:
    shards = Settings(database_url=without_rights).shards
    problems, serving = check_shards(shards)
    engine_for(shards.shards[0].url).dispose()
    assert (serving, "permission denied" in problems[0]) == (False, True)


def test_worker_names_the_module_that_it_cannot_import(database_url: str, redis_url: str) -> None:
    env = {"TOCSIN_DATABASE_URL": database_url, "TOCSIN_BROKER_URL": redis_url, "TOCSIN_WORKFLOWS": "ordres"}
    code, _, error = tocsin("worker", **env)
    assert code == 7
    assert "TOCSIN_WORKFLOWS: module ordres cannot be imported" in error
