"""`tocsin.Worker` in the program of an application, and the example with FastAPI."""

import shutil
import signal
import subprocess
import sys

import httpx
import psycopg
import pytest

from tests.support.paths import APPS, ROOT
from tests.support.patience import PATIENCE, eventually
from tests.support.ports import reserve_port
from tests.support.processes import Process
from tocsin import Worker
from tocsin.config.shard_map import libpq_url

WORKER_SESSIONS = (
    "SELECT FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'tocsin worker'"
)


def program(platform, *arguments, **env):
    variables = {
        "PYTHONHASHSEED": "0",
        "PYTHONPATH": str(APPS),
        "TOCSIN_API_URL": str(platform.client.base_url),
    }
    return platform.start([sys.executable, "-m", *arguments], name="application", **variables | env)


@pytest.mark.parametrize(
    "scenario",
    [
        "host_is_left_alone",
        "state_of_the_program_applies",
        pytest.param("block_is_left_after_the_cleanup_of_activities", marks=pytest.mark.slow),
        pytest.param("nothing_runs_after_the_report_of_a_timeout", marks=pytest.mark.slow),
        pytest.param("call_on_an_unlisted_object_fails", marks=pytest.mark.slow),
        pytest.param("names_that_were_imported_from_asyncio_keep_the_order", marks=pytest.mark.slow),
        pytest.param("workers_have_their_own_objects_and_stop_alone", marks=pytest.mark.slow),
        pytest.param("cancelled_run_interrupts_activities_after_the_drain", marks=pytest.mark.slow),
        pytest.param("failure_is_raised_and_ends_no_process", marks=pytest.mark.slow),
    ],
)
def test_program(shared_platform, scenario):
    with program(shared_platform, "workflows.guest", scenario) as process:
        assert process.wait() == 0, process.text()


@pytest.mark.slow
def test_leases_are_extended_while_the_application_blocks_its_loop(shared_platform):
    def lease_end():
        query = "SELECT lease_expires_at FROM runs WHERE task_kind = 'activity' AND status = 'running'"
        return shared_platform.database.execute(query).fetchone()

    with program(shared_platform, "workflows.guest", "block_loop", TOCSIN_RUN_LEASE="30") as process:
        process.wait_for_line("loop_blocked")
        first = lease_end()
        eventually(lambda: lease_end() > first)
        process.send_signal(signal.SIGUSR1)
        assert process.wait() == 0, process.text()


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize(
    ("variable", "value", "message"),
    [
        ("PYTHONHASHSEED", "random", "set PYTHONHASHSEED=0"),
        ("TOCSIN_DATABASE_URL", "postgresql://127.0.0.1:{port}/tocsin", "check TOCSIN_DATABASE_URL"),
        ("TOCSIN_DATABASE_SCHEMA", "other", "set TOCSIN_DATABASE_SCHEMA=public"),
        ("TOCSIN_BROKER_URL", "amqp://ada:secret@127.0.0.1:{port}//", "check TOCSIN_BROKER_URL"),
        ("TOCSIN_WORKFLOW_SLOTS", "0", "TOCSIN_WORKFLOW_SLOTS"),
    ],
)
def test_failure_to_start_names_its_fix(shared_platform, variable, value, message):
    with program(
        shared_platform, "workflows.guest", "start", **{variable: value.format(port=reserve_port())}
    ) as process:
        assert process.wait() == 1
        error = process.text().partition("WorkerError: ")[2]
    assert message in error, process.text()
    assert "secret" not in error


def test_misspelled_setting_is_refused():
    with pytest.raises(TypeError, match="Did you mean pools"):
        Worker(pool="shop")


def test_process_that_only_imports_workflows_keeps_its_asyncio():
    code = """
import asyncio
def state(): return asyncio.as_completed, asyncio.all_tasks, asyncio.tasks._GatheringFuture.__hash__
before = state()
from tocsin import Client, Worker, workflow
@workflow
async def pay(): ...
assert state() == before
"""
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.gate
@pytest.mark.ci_cases("kill -9")
@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [False, True], ids=["SIGTERM", "kill -9"])
def test_example_ends_its_transfers_after_a_stop_during_an_activity(shared_platform, databases, is_killed):
    platform, name = shared_platform, databases.create()
    url = libpq_url(databases.server.url_of(name))

    def server(port):
        arguments = "uvicorn", "web_bank:app", "--workers", "2", "--host", "127.0.0.1", "--port", str(port)
        # By default, uvicorn kills a process that does not respond for five seconds.
        arguments += "--timeout-worker-healthcheck", str(int(PATIENCE))
        return program(platform, *arguments, PYTHONPATH=str(ROOT / "examples"), BANK_DATABASE_URL=url)

    with psycopg.connect(url) as bank:
        with (
            server(port := reserve_port()) as first,
            httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=PATIENCE) as web,
        ):
            first.wait_for_line("Application startup complete", skip=1)
            assert web.get("/ready").status_code == 200
            bank.execute("LOCK TABLE bookings")
            order = {"source": "ada", "target": "grace", "cents": 250}
            runs = [web.post("/transfers", json=order).json()["runId"] for _ in range(3)]
            running = "SELECT FROM runs WHERE task_kind = 'activity' AND status = 'running'"
            platform.wait(lambda: platform.database.execute(running).rowcount == 3)
            if is_killed:
                first.signal_group(signal.SIGKILL)
                first.wait()
                # A heartbeat that is still on its way would renew the leases for another hour.
                eventually(lambda: platform.database.execute(WORKER_SESSIONS).rowcount == 0)
                platform.database.execute(
                    "UPDATE runs SET lease_expires_at = clock_timestamp() WHERE status = 'running'"
                )
            else:
                first.send_signal(signal.SIGTERM)
                first.wait_for_line("Waiting for application shutdown", skip=1)
            bank.commit()
            first.wait()
        with server(reserve_port()):
            assert [platform.wait_for_end(run)["status"] for run in runs] == ["succeeded"] * 3
        balances = bank.execute("SELECT account, sum(cents) FROM bookings GROUP BY 1").fetchall()
    databases.drop(name)
    assert dict(balances) == {"ada": -750, "grace": 750}
    assert platform.database.execute("SELECT FROM attempts").rowcount == (3 if is_killed else 0)


@pytest.mark.slow
def test_example_passes_its_own_test_without_a_server_of_tocsin(databases, tmp_path):
    name = databases.create()
    for file in ("web_bank.py", "test_web_bank.py"):
        shutil.copy(ROOT / "examples" / file, tmp_path)
    variables = {
        "BANK_DATABASE_URL": libpq_url(databases.server.url_of(name)),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    with Process([sys.executable, "-m", "pytest"], env=variables, cwd=tmp_path) as process:
        assert (process.wait(), "1 passed" in process.text()) == (0, True), process.text()
    databases.drop(name)
