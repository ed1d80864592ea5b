"""The database is lost under load, restored to an earlier time, and compared with the receiver's log."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from tests.e2e import workflow_load
from tests.e2e.witness import check_each_second_ran_once
from tests.support.manual import blocks
from tests.support.paths import ROOT
from tests.support.patience import PATIENCE, eventually
from tests.support.platform import Platform
from tests.support.ports import reserve_port
from tests.support.postgres import StockPostgres
from tests.support.receiver import Received, Receiver
from tests.support.relay import Relay
from tocsin.clock import to_micros
from tocsin.ids import RunKey
from tocsin.store.schema.migrate import upgrade
from tocsin.store.shards import connect

pytestmark = [pytest.mark.linux, pytest.mark.gate]  # the scripts are for servers, and use GNU options
_SCRIPTS = ROOT / "ops/backup"
_SECOND = {"every": "1s"}


def script(name: str, *arguments: object) -> str:
    """Run an operator script; return its error output, or an empty string on success."""
    start = [sys.executable] if name.endswith(".py") else []
    command = [*start, str(_SCRIPTS / name), *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert (done.returncode == 0) == (done.stderr == ""), done
    return done.stderr


class Archived:
    """Postgres server with WAL archiving that keeps its port across restores."""

    def __init__(self, place: Path) -> None:
        self._place, self._port = place, reserve_port()
        self.wal = place / "wal"
        self.wal.mkdir(mode=0o777)
        self.wal.chmod(0o777)
        self.server = self._started("first")
        self.password = (place / "first/postgres.password").read_text()

    @property
    def _archiving(self) -> dict[str, Any]:
        return {"archive_mode": True, "archive_command": f'{_SCRIPTS / "archive.sh"} "%p" "%f" {self.wal}'}

    def _started(self, name: str) -> StockPostgres:
        # Without hot standby, the server becomes ready only when the restore is complete.
        settings = self._archiving | {"hot_standby": False}
        return StockPostgres(self._place / name, settings=settings, port=self._port).start()

    def back_up(self) -> None:
        data = self._place / "first/postgres"
        assert script("base.py", self.server.libpq_url, data, self._place / "base") == ""

    def wait_for_archive(self, platform: Platform) -> None:
        """Wait until all WAL so far is archived, as `archive_timeout` would eventually ensure."""
        ((segment,),) = platform.database.execute("SELECT pg_walfile_name(pg_switch_wal())").fetchall()
        platform.wait((self.wal / segment).exists)

    def lose_and_restore(self, moment: datetime) -> float:
        """Discard the data directory and restore from the backup and the archive; return the time of the loss."""
        self.server.stop()
        lost_at = time.time()
        name = f"restored-{uuid4().hex[:8]}"
        data = self._home(name) / "postgres"
        assert script("restore.sh", self._place / "base", self.wal, moment.isoformat(), data) == ""
        self.server = self._started(name)
        return lost_at

    def usual_standby(self) -> StockPostgres:
        """Start a standby that `pg_basebackup -R` has made, and that archives after its promotion."""
        home = self._home("usual-standby")
        source = [
            "--dbname",
            self.server.libpq_url,
            "--checkpoint=fast",
            "--no-sync",
            "--write-recovery-conf",
        ]
        program = StockPostgres.binaries() / "pg_basebackup"
        subprocess.run([program, *source, "--pgdata", home / "postgres"], check=True, timeout=PATIENCE)
        return StockPostgres(home, settings=self._archiving).start()

    @contextmanager
    def standby(self) -> Iterator[StockPostgres]:
        """Start a synchronous standby: from now on, this server commits nothing that the standby lacks."""
        self.back_up()
        home = self._home("standby")
        (self._place / "base").rename(home / "postgres")
        (home / "postgres/standby.signal").touch()
        source = f"host=127.0.0.1 port={self._port} user=tocsin password={self.password}"
        with StockPostgres(home, settings={"primary_conninfo": source}) as standby:
            with connect(self.server.url) as conn:
                conn.execute("ALTER SYSTEM SET synchronous_standby_names = '*'")
                conn.execute("SELECT pg_reload_conf()")
            yield standby

    def follow(self, primary: StockPostgres) -> None:
        """Restart as a standby of the promoted server."""
        (self._place / "first/postgres/standby.signal").touch()
        source = f"host=127.0.0.1 port={primary.port} user=tocsin password={self.password}"
        settings = {"primary_conninfo": source}
        self.server = StockPostgres(self._place / "first", settings=settings, port=self._port).start()

    def _home(self, name: str) -> Path:
        home = self._place / name
        home.mkdir(mode=0o700)
        (home / "postgres.password").write_text(self.password)
        return home


def judge(
    requests: list[Received], runs: list[dict[str, Any]], ended: set[str], lost: tuple[float, float]
) -> Counter[str]:
    """Assert that no run was missed, and that only runs unfinished at the restore point ran twice.

    The restored database cannot know their outcome. `ended` contains the runs that had finished by that point;
    `lost` is the period from then until the server was lost.
    """
    calls: dict[str, list[Received]] = defaultdict(list)
    for request in requests:
        calls[request.key].append(request)
    known = {run["runId"] for run in runs}
    assert known - calls.keys() == set(), "missed"
    forgotten = calls.keys() - known
    earliest, latest = lost[0] - 1, lost[1] + 1  # a call arrives a moment after its claim
    assert all(earliest < calls[key][0].seconds < latest for key in forgotten), "a run that nobody knows"
    again = {key for key in known if len(calls[key]) > 1}
    assert again & ended == set(), "a run that had ended ran again"
    for key in again:
        first, second, *further = (call.seconds for call in calls[key])
        assert (first < latest, second > lost[1], further) == (True, True, []), (
            f"{key} ran again for no reason"
        )
    check_each_second_ran_once(run["runId"] for run in runs if run["origin"] == "schedule")
    return Counter(known=len(known), again=len(again), forgotten=len(forgotten))


@pytest.fixture
def postgres(tmp_path: Path) -> Iterator[Archived]:
    """Provide a migrated server that the test may destroy."""
    postgres = Archived(tmp_path)
    try:
        upgrade(postgres.server.url)
        yield postgres
    finally:
        postgres.server.stop()


@pytest.mark.slow
def test_restored_database_resumes_from_its_restore_point(
    postgres: Archived, rabbitmq_vhost: str, receiver: Receiver
) -> None:
    # Long enough for a slow machine; only the runs in progress at the restore point wait this long, once.
    times = {"TOCSIN_RUN_LEASE": "15", "TOCSIN_REPUBLISH_AFTER": "5"}
    with Platform(postgres.server.url, rabbitmq_vhost, **times) as platform:
        platform.node()
        platform.worker()

        jobs = [platform.create(f"plain-{n}", f"{receiver.url}/ok", schedule=_SECOND) for n in range(8)]
        by_hand = platform.create("by-hand", f"{receiver.url}/ok")
        receiver.wait_for_more(40)
        postgres.back_up()
        kept = platform.trigger(by_hand)
        receiver.wait_for_more(40)
        moment = platform.now()
        # The restore discards the following changes.
        platform.create("forgotten", f"{receiver.url}/ok", schedule=_SECOND)
        platform.trigger(by_hand)
        receiver.wait_for_more(40)
        postgres.wait_for_archive(platform)
        lost_at = postgres.lose_and_restore(moment)
        # The node, the worker and the API were never stopped.
        platform.connect()
        receiver.wait_for_more(80)
        runs = platform.quiet(*jobs, by_hand)
        assert kept in {run["runId"] for run in runs}
        rows = platform.database.execute(
            "SELECT job_id, scheduled_at FROM runs WHERE finished_at <= %s", (moment,)
        )
        ended = {str(RunKey(job, to_micros(at))) for job, at in rows}
        seen = judge(receiver.requests(), runs, ended, (moment.timestamp(), lost_at))
        print(dict(seen))
        assert min(seen["forgotten"], seen["again"]) > 0, "nothing was lost: the test shows nothing"


@pytest.mark.long
def test_restore_new_standby_failover_and_restore_again(
    postgres: Archived, rabbitmq_vhost: str, receiver: Receiver
) -> None:
    """All restores begin with the same backup, and each must follow the timeline that was in use at its time."""
    (affected_sql,) = blocks(ROOT / "docs/operation/restore.md", "sql")
    times = {"TOCSIN_RUN_LEASE": "15", "TOCSIN_REPUBLISH_AFTER": "5"}
    with ExitStack() as stack:
        host_name = stack.enter_context(Relay(postgres.server.port))
        url = postgres.server.url.replace(f":{postgres.server.port}/", f":{host_name.port}/")
        platform = stack.enter_context(Platform(url, rabbitmq_vhost, **times))
        platform.node()
        platform.worker(**workflow_load.environment())
        job = platform.create("tick", f"{receiver.url}/ok", schedule=_SECOND, concurrency="allow")
        orders = workflow_load.start(platform)

        def reconnect() -> None:
            host_name.lead_to(postgres.server.port)
            platform.connect()
            eventually(lambda: platform.client.get("/readyz").is_success)

        def mark(name: str) -> datetime:
            """Create a job that shows which history a database has; return a moment with load before and after it."""
            receiver.wait_for_more(2)
            platform.create(f"mark-{name}", f"{receiver.url}/ok")
            moment = platform.now()
            platform.wait(lambda: platform.runs(job, status="succeeded", **{"from": moment.isoformat()}))
            return moment

        def restore(moment: datetime) -> list[str]:
            postgres.wait_for_archive(platform)
            postgres.lose_and_restore(moment)
            reconnect()
            marks = platform.database.execute(
                "SELECT substr(name, 6) FROM jobs WHERE name ~ '^mark-' ORDER BY 1"
            )
            return [name for (name,) in marks]

        postgres.back_up()
        too_early, right = mark("a"), mark("b")
        assert restore(too_early) == ["a"]

        standby = postgres.usual_standby()
        stack.callback(standby.stop)
        before_failover = mark("c")
        with connect(standby.url) as conn:
            eventually(
                lambda: conn.execute("SELECT FROM runs WHERE finished_at > %s", (before_failover,)).rowcount
            )
            assert conn.execute("SELECT pg_is_in_recovery()").fetchone() == (True,)
            os.kill(postgres.server.pid, signal.SIGQUIT)  # without archiving its last segment
            postgres.server.stop()
            conn.execute("SELECT pg_promote()")
        postgres.server = standby
        reconnect()
        after_failover = mark("d")
        mark("e")
        assert restore(after_failover) == ["a", "c", "d"]
        assert restore(before_failover) == ["a", "c"]
        assert restore(right) == ["a", "b"]

        affected = platform.database.execute(
            affected_sql.replace("2026-05-04 12:30:00+00", right.isoformat())
        )
        assert {row[:2] for row in affected} == {("default", "orders")}
        mark("f")
        platform.unschedule(orders)
        runs = platform.quiet(job)
        assert {run["status"] for run in runs} == {"succeeded"}
        assert {run["runId"] for run in runs} <= {request.key for request in receiver.requests()}
        check_each_second_ran_once(run["runId"] for run in runs)
        workflow_load.judge(platform, orders)


@pytest.mark.slow
def test_standby_takes_over_and_nothing_is_lost(
    postgres: Archived, rabbitmq_vhost: str, receiver: Receiver
) -> None:
    with postgres.standby() as standby:
        places = f"host=127.0.0.1,127.0.0.1&port={postgres.server.port},{standby.port}"
        either = f"postgresql://tocsin:{postgres.password}@/tocsin?{places}"
        both = f"{either}&target_session_attrs=read-write"
        with Platform(both, rabbitmq_vhost) as platform:
            node = platform.node(TOCSIN_DATABASE_URL=either)  # as behind an address that moves too early
            platform.worker()
            jobs = [platform.create(f"plain-{n}", f"{receiver.url}/ok", schedule=_SECOND) for n in range(8)]
            receiver.wait_for_more(80)
            os.kill(postgres.server.pid, signal.SIGQUIT)
            postgres.server.stop()
            node.wait_for_line("shard_failed .*read-only transaction")
            with connect(standby.url) as conn:
                conn.execute("SELECT pg_promote()")
            platform.connect()
            receiver.wait_for_more(80)
            runs = platform.quiet(*jobs)
            assert {run["status"] for run in runs} == {"succeeded"}
            assert sorted(r.key for r in receiver.requests()) == sorted(run["runId"] for run in runs)
            check_each_second_ran_once(run["runId"] for run in runs)


@pytest.mark.long
def test_failover_behind_one_host_name_needs_no_restart(
    postgres: Archived, rabbitmq_vhost: str, receiver: Receiver
) -> None:
    """The name briefly resolves to the former primary, now a standby; connections made meanwhile stay open."""
    with postgres.standby() as standby, Relay(postgres.server.port) as host_name:
        url = postgres.server.url.replace(f":{postgres.server.port}/", f":{host_name.port}/")
        with Platform(url, rabbitmq_vhost) as platform:
            platform.node()
            platform.worker()
            limit = {"key": "partner", "max": 5}
            jobs = [
                platform.create(f"{name}-{n}", f"{receiver.url}/ok", schedule=_SECOND, **options)
                for name, options in (("plain", {}), ("limited", {"concurrency": limit}))
                for n in range(4)
            ]
            receiver.wait_for_more(40)
            postgres.server.stop()
            with connect(standby.url) as conn:
                conn.execute("SELECT pg_promote()")
            postgres.follow(standby)
            pause = f"/jobs/{jobs[0]}/pause"
            while "read-only" not in platform.client.post(pause, json={}).text:
                pass  # the API tries the address again once a second
            host_name.lead_to(standby.port)
            assert platform.client.post(pause, json={}).status_code == 200
            assert platform.client.post(f"/jobs/{jobs[0]}/resume", json={}).status_code == 200
            platform.connect()
            receiver.wait_for_more(80)
            runs = platform.quiet(*jobs)
            assert {run["status"] for run in runs} == {"succeeded"}
            assert sorted(r.key for r in receiver.requests()) == sorted(run["runId"] for run in runs)


def test_scripts_overwrite_nothing(tmp_path: Path) -> None:
    wal, segment, other = tmp_path / "wal", tmp_path / "segment", tmp_path / "other"
    wal.mkdir()
    segment.write_text("one")
    other.write_text("two")
    assert script("archive.sh", segment, "0001", wal) == ""
    assert script("archive.sh", segment, "0001", wal) == "", "Postgres asks again after a crash"
    assert "another segment" in script("archive.sh", other, "0001", wal)
    assert [file.read_text() for file in wal.iterdir()] == ["one"]
    assert "move it away" in script("restore.sh", wal, wal, "now", tmp_path)


def test_restore_refuses_a_wrong_backup_or_time_before_it_copies(tmp_path: Path) -> None:
    data = tmp_path / "data"
    assert "is not a base backup" in script("restore.sh", tmp_path, tmp_path, "2026-05-04", data)
    (tmp_path / "backup_label").touch()
    assert "is not a time" in script("restore.sh", tmp_path, tmp_path, "half past noon", data)
    assert not data.exists()
