"""tocsin in the database of an application: refused in the application's schema, at home in its own."""

from __future__ import annotations

import re
import shlex
import subprocess
from datetime import timedelta

import psycopg
import pytest
from starlette.testclient import TestClient

from tests.support.paths import APPS, ROOT
from tests.support.platform import Platform
from tests.support.postgres import StockPostgres
from tocsin import Client
from tocsin.config.settings import Settings
from tocsin.config.shard_map import libpq_url, with_schema
from tocsin.store.schema import days
from tocsin.store.shards import connect
from tocsin_api.app import create_app
from tocsin_cli.main import run

ALEMBIC = "CREATE TABLE alembic_version (version_num text); INSERT INTO alembic_version VALUES ('{}')"
JOBS = "CREATE TABLE jobs (title text)"


def public_tables(url: str) -> dict[str, list]:
    with psycopg.connect(libpq_url(url)) as conn:
        names = conn.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'public'").fetchall()
        return {name: conn.execute(f"TABLE {name}").fetchall() for (name,) in names}


@pytest.fixture
def command(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]):
    def execute(line: str, **env: str) -> tuple[int, str]:
        with monkeypatch.context() as patch:
            for name, value in env.items():
                patch.setenv(name, value)
            return run(line.split()), capsys.readouterr().err

    return execute


@pytest.mark.slow
@pytest.mark.parametrize(
    "application", [ALEMBIC.format("0042"), ALEMBIC.format("ae1027a6acf"), ALEMBIC.format("9999"), JOBS]
)
def test_tables_of_another_application_are_left_alone(new_database, application: str, command) -> None:
    url = new_database(migrated=False)
    with connect(url) as conn:
        conn.execute(application)
    before = public_tables(url)
    for line in ("db upgrade", "db check", "token create ada --here"):
        code, error = command(line, TOCSIN_DATABASE_URL=url)
        assert (code, "TOCSIN_DATABASE_SCHEMA=tocsin" in error) == (7, True), error
    with TestClient(create_app(Settings(database_url=url))) as http:
        assert http.get("/readyz").status_code == 503
    assert public_tables(url) == before


def test_existing_installation_is_not_hidden_by_a_new_schema(database_url: str, command) -> None:
    code, error = command("db upgrade", TOCSIN_DATABASE_URL=database_url, TOCSIN_DATABASE_SCHEMA="tocsin")
    assert (code, "TOCSIN_DATABASE_SCHEMA=public" in error) == (7, True), error


@pytest.mark.slow
def test_each_missing_step_of_a_role_without_rights_is_named(new_database, command) -> None:
    url = new_database(migrated=False)
    guest = {"TOCSIN_DATABASE_URL": f"postgresql://guest:x@{url.partition('@')[2]}"}
    with connect(url) as conn:
        conn.execute(f"CREATE ROLE guest LOGIN PASSWORD 'x'; {ALEMBIC.format('0042')}")
        try:
            assert "TOCSIN_DATABASE_SCHEMA=tocsin" in command("db upgrade", **guest)[1]
            assert "CREATE SCHEMA own" in command("db upgrade", TOCSIN_DATABASE_SCHEMA="own", **guest)[1]
            assert command("db upgrade", TOCSIN_DATABASE_SCHEMA="own", TOCSIN_DATABASE_URL=url)[0] == 0
            assert "TOCSIN_DATABASE_SCHEMA=own" in command("db check", **guest)[1]
            _, error = command("db check", TOCSIN_DATABASE_SCHEMA="own", **guest)
            assert "GRANT USAGE ON SCHEMA own TO guest" in error
        finally:
            conn.execute("DROP ROLE guest")


@pytest.mark.slow
@pytest.mark.ci_cases("True")
@pytest.mark.parametrize("is_pooled", [False, True])
def test_own_schema_next_to_an_application(
    is_pooled: bool, new_database, private_broker, receiver, command, request
) -> None:
    direct_url = new_database(migrated=False)
    with connect(direct_url) as conn:
        conn.execute(f"{ALEMBIC.format('0042')}; {JOBS}")
    before, own_url = public_tables(direct_url), with_schema(direct_url, "scheduler")
    url, env = own_url, {}
    if is_pooled:
        url = request.getfixturevalue("pgbouncer").url_of(direct_url)
        env = {"TOCSIN_DATABASE_SCHEMA": "scheduler", "TOCSIN_DIRECT_URL": direct_url}
    assert command("db upgrade", TOCSIN_DATABASE_URL=url, **env)[0] == 0
    with Platform(url, private_broker, watched=own_url, **env) as platform:
        days.ensure(platform.database, [old := days.today(platform.database) - timedelta(days=100)])
        platform.node()
        platform.worker(TOCSIN_WORKFLOWS="workflows.shop", SHOP_URL=receiver.url, PYTHONPATH=str(APPS))
        job = platform.create("tick", f"{receiver.url}/ok", schedule={"cron": "0-59 * * * * *"})
        platform.wait(lambda: platform.runs(job, status="succeeded"))
        with Client(str(platform.client.base_url)) as client:
            assert client.start_workflow("workflows.shop.together", 3).result() == 6
        platform.wait(lambda: old not in days.existing(platform.database))
        assert command("doctor", TOCSIN_DATABASE_URL=url, TOCSIN_BROKER_URL=private_broker, **env)[0] == 0
        with psycopg.connect(libpq_url(url if is_pooled else direct_url)) as application:
            assert application.execute("SELECT title FROM jobs").fetchall() == []
    assert public_tables(direct_url) == before


@pytest.mark.slow
def test_documented_dump_of_the_own_schema_restores(new_database, command, tmp_path) -> None:
    source, target = new_database(migrated=False), new_database(migrated=False)
    assert command("db upgrade", TOCSIN_DATABASE_URL=source, TOCSIN_DATABASE_SCHEMA="tocsin")[0] == 0
    with TestClient(create_app(Settings(database_url=source, database_schema="tocsin"))) as http:
        http.post("/workflows", json={"workflow": "shop.order", "id": "order-7"}).raise_for_status()
    page = (ROOT / "docs/operation/restore.md").read_text()
    for line, url in zip(
        re.findall(r"^\$ (pg_(?:dump|restore) .*)", page, re.MULTILINE), (source, target), strict=True
    ):
        program, *arguments = shlex.split(line.replace("URL", libpq_url(url)))
        subprocess.run([StockPostgres.binaries() / program, *arguments], cwd=tmp_path, check=True)
    with TestClient(create_app(Settings(database_url=target, database_schema="tocsin"))) as http:
        assert [job["workflowId"] for job in http.get("/workflows?search=der-").json()["items"]] == [
            "order-7"
        ]
