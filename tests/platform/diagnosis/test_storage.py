"""The doctor finds a failing archive and a full disk, with a role that has no special rights."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.patience import PATIENCE, eventually
from tests.support.postgres import StockPostgres
from tocsin.config.settings import Settings
from tocsin.diagnosis import storage
from tocsin.diagnosis.databases import Part
from tocsin.store.shards import connect
from tocsin.store.shards.connections import transaction

pytestmark = [pytest.mark.integration, pytest.mark.slow]


@pytest.fixture
def part(tmp_path: Path) -> Iterator[Part]:
    with StockPostgres(tmp_path, settings={"archive_mode": True}) as server, connect(server.url) as conn:
        settings = Settings(database_url=server.url)
        conn.execute("CREATE ROLE plain; CREATE TABLE filler (n int)")
        yield Part(conn, settings.shards.shards[0], settings)


def codes(part: Part) -> list[str]:
    with transaction(part.conn):
        part.conn.execute("SET LOCAL ROLE plain")
        return [finding.code for check in storage.CHECKS for finding in check(part)]


def archive_with(part: Part, command: str, segments: int) -> None:
    part.conn.execute(f"ALTER SYSTEM SET archive_command = '{command}'")
    part.conn.execute("SELECT pg_reload_conf()")
    eventually(lambda: part.conn.execute("SHOW archive_command").fetchone() == (command,))
    for _ in range(segments):
        part.conn.execute("INSERT INTO filler VALUES (1); SELECT pg_switch_wal()")


@pytest.mark.ci_cases("false-1")
@pytest.mark.parametrize(("command", "segments"), [("false", 1), ("/no/such/archive.sh", 4)])
def test_failing_archive(part: Part, command: str, segments: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(storage, "IDLE_SECONDS", 0)
    archive_with(part, "true", 1)
    eventually(lambda: part.conn.execute("SELECT FROM pg_stat_archiver WHERE archived_count > 0").rowcount)
    assert codes(part) == []
    archive_with(part, command, segments)
    eventually(lambda: codes(part) == ["archive_failing"])
    archive_with(part, "true", 1)
    eventually(lambda: codes(part) == [])


@contextmanager
def new_archive(directory: Path, **settings: int) -> Iterator[Part]:
    """Turn on archiving on a server that has written several segments without it."""
    with StockPostgres(directory) as server, connect(server.url) as conn:
        conn.execute("CREATE ROLE plain; CREATE TABLE filler (n int)")
        conn.execute("SELECT pg_logical_emit_message(true, '', repeat('x', 60000000))")
    with (
        StockPostgres(directory, settings={"archive_mode": True, **settings}) as server,
        connect(server.url) as conn,
    ):
        own_settings = Settings(database_url=server.url)
        yield Part(conn, own_settings.shards.shards[0], own_settings)


def test_new_archive_is_judged_by_new_segments(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(storage, "IDLE_SECONDS", 0)
    with new_archive(tmp_path) as part:
        assert codes(part) == []
        archive_with(part, "/no/such/archive.sh", 4)
        assert codes(part) == ["archive_failing"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("command", "expected"), [("true", []), ("/no/such/archive.sh", ["archive_failing"])]
)
def test_new_archive_of_an_idle_server(
    tmp_path: Path, command: str, expected: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(storage, "IDLE_SECONDS", 10)
    with new_archive(tmp_path, archive_timeout=1, checkpoint_timeout=30) as part:
        archive_with(part, command, 0)
        is_due = "SELECT FROM pg_postmaster_start_time() AS start WHERE now() > start + interval '42 s'"
        eventually(lambda: part.conn.execute(is_due).rowcount, timeout=PATIENCE + 42)
        assert codes(part) == expected


def test_full_disk(part: Part, tmp_path: Path) -> None:
    assert codes(part) == []
    (tmp_path / f"postgres/base/pgsql_tmp/pgsql_tmp{part.conn.info.backend_pid}.1").symlink_to("/dev/full")
    assert codes(part) == ["disk_full"]
