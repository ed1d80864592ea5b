"""Doctor checks run as an unprivileged database user, and a check that fails."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit
from uuid import uuid4

import pytest

from tests.support.databases import libpq
from tests.support.patience import PATIENCE
from tocsin.clock import monotonic
from tocsin.config.settings import Settings
from tocsin.diagnosis import databases
from tocsin.diagnosis.examination import examine
from tocsin.store.shards import connect
from tocsin_cli import doctor_checks


@pytest.mark.slow
def test_lock_of_another_user_is_reported(database_url: str) -> None:
    """Postgres does not show the doctor how long the other session has held the lock."""
    settings, url = Settings(database_url=database_url), libpq(database_url)
    role = f"plain_{uuid4().hex[:8]}"
    parts = urlsplit(url)
    role_url = parts._replace(netloc=f"{role}:secret@{parts.netloc.rpartition('@')[2]}").geturl()
    with connect(url) as holder, ThreadPoolExecutor(1) as pool:
        pid = holder.info.backend_pid
        holder.execute(f"CREATE ROLE {role} LOGIN PASSWORD 'secret'".encode())
        with connect(role_url) as doctor, connect(role_url) as waiting:
            holder.execute("SELECT pg_advisory_lock(4711)")
            waits = pool.submit(waiting.execute, "SELECT pg_advisory_xact_lock(4711)")
            part = databases.Part(doctor, settings.shards.shards[0], settings)
            deadline = monotonic() + PATIENCE
            while not (findings := list(databases.locks(part))) and monotonic() < deadline:
                pass
            holder.execute("SELECT pg_advisory_unlock(4711)")
            waits.result()
        holder.execute(f"DROP ROLE {role}".encode())
    assert [f"session {pid} " in each.seen for each in findings] == [True]


def test_check_that_fails_hides_no_other(database_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(_: object) -> None:
        raise AttributeError("no such thing")

    monkeypatch.setattr(doctor_checks, "CHECKS", (broken, doctor_checks.ownership))
    settings = Settings(database_url=database_url, broker_url="memory://")
    findings = {each.code: each.seen for each in examine(settings, doctor_checks.CHECKS)}
    assert findings["check_failed"] == "broken: AttributeError: no such thing"
    assert "nodes_missing" in findings
