"""Steps and starts in an application's transactions, with real workers and killed processes."""

from __future__ import annotations

import asyncio
import json
import signal
import sys
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace

import psycopg
import pytest
from sqlalchemy.ext.asyncio import async_scoped_session
from sqlalchemy.orm import Session

import tocsin
from tests.support.paths import APPS, ROOT
from tests.support.patience import PATIENCE
from tocsin.client import RefusedError, UnreachableError, WorkflowFailedError, outbox
from tocsin.transactions import TransactionError, adapt, create_tables
from tocsin_tasks.workflows import outbox_relay
from workflows.bookkeeping import (
    ASYNC,
    SYNC,
    booking,
    connect,
    connect_async,
    corrected_booking,
    echo,
    nested_booking,
    start_all,
)
from workflows.effects import Ledger

pytestmark = pytest.mark.integration
LIBRARIES = (*SYNC, *ASYNC)
RETENTION = timedelta(days=30)


@pytest.fixture
def client(shared_platform, monkeypatch):
    monkeypatch.setattr(outbox, "REQUEST_TIMEOUT", PATIENCE)
    with tocsin.Client(str(shared_platform.client.base_url).removesuffix("/").removesuffix("/v1")) as client:
        yield client


@pytest.fixture
def env(application, client):
    return {
        "DJANGO_SETTINGS_MODULE": "workflows.django_shop.settings",
        "TOCSIN_WORKFLOWS": "workflows.bookkeeping",
        "TOCSIN_API_URL": client.server,
        "SHOP_DATABASE": application.url,
        "PYTHONPATH": str(APPS),
    }


def started(platform):
    """Return the workflow ID of each run, oldest first."""
    query = "SELECT j.name FROM runs r JOIN jobs j USING (job_id) WHERE r.origin <> 'workflow' ORDER BY r.scheduled_at"
    return [name for (name,) in platform.database.execute(query)]


def enqueue(client, application, *ids, **options):
    with application.connection.transaction():
        for id in ids:
            client.start_workflow(echo, id, id=id, in_transaction=application.connection, **options)


def relay(client, application, **changes):
    sender = replace(client._outbox_sender(RETENTION), **changes)
    return outbox_relay.send_pending(adapt(application.connection, is_async=False), sender)


@pytest.mark.slow
@pytest.mark.parametrize(
    "libraries",
    [
        pytest.param(("psycopg", "session", "django"), id="3"),
        pytest.param(
            [LIBRARIES[n % len(LIBRARIES)] for n in range(100)],
            id="100",
            marks=[pytest.mark.long, pytest.mark.timeout(1800)],
        ),
    ],
)
def test_kill_between_commit_and_return_writes_no_row_twice(
    shared_platform, client, application, env, libraries
):
    worker, results = shared_platform.worker(**env), []
    for number, library in enumerate(libraries):
        run = client.start_workflow(booking, library, f"tag-{number}", "kill")
        assert worker.wait() == -signal.SIGKILL
        worker = shared_platform.worker(**env)
        results.append(run.result(PATIENCE))
    rows = application.connection.execute("SELECT tag, id FROM entries").fetchall()
    assert sorted(rows) == sorted((f"tag-{number}", entry.id) for number, entry in enumerate(results))


@pytest.mark.gate
@pytest.mark.long
def test_django_step_survives_a_repair_and_refuses_an_outer_transaction(
    shared_platform, client, application, env
):
    shared_platform.worker(**env, TOCSIN_WORKFLOW_CODEC="workflows.shop:codec")
    run = client.start_workflow(booking, "django", "a", "permanent")
    with pytest.raises(WorkflowFailedError, match="after the commit"):
        run.result(PATIENCE)
    assert run.reset().wait(PATIENCE).status == "succeeded"
    assert application.column("SELECT id FROM entries") == [1]
    assert application.column("SELECT result LIKE '%tocsin/sealed%' FROM tocsin_steps") == [True]
    with pytest.raises(WorkflowFailedError, match="already has one"):
        client.execute_workflow(nested_booking, wait_timeout=PATIENCE)


@pytest.mark.gate
@pytest.mark.long
def test_repair_does_not_return_the_step_of_other_arguments(
    shared_platform, client, application, env, tmp_path
):
    releases = Ledger("releases", tmp_path)
    releases.add("february")
    shared_platform.worker(**env, LEDGER_FOLDER=str(tmp_path))
    run = client.start_workflow(corrected_booking)
    assert "after the commit" in run.wait(PATIENCE).error
    releases.add("march")
    run = run.reset()
    assert "committed with other arguments" in run.wait(PATIENCE).error
    releases.add("february")
    assert run.reset().wait(PATIENCE).status == "succeeded"
    assert application.column("SELECT tag FROM entries") == ["february"]


def start_in_process(platform, client, env, library, *, dies):
    code = (
        f"from workflows.bookkeeping import start_all; start_all({client.server!r}, {library!r}, dies={dies})"
    )
    setup = "import django; django.setup(); " if library == "django" else ""
    with platform.start([sys.executable, "-c", setup + code], name=library, **env) as process:
        assert process.wait() == (-signal.SIGKILL if dies else 0), process.text()


@pytest.mark.ci_cases("sync")
@pytest.mark.slow
@pytest.mark.parametrize(
    "libraries",
    [
        pytest.param(("psycopg", "session", "django"), id="sync"),
        pytest.param(("connection", *ASYNC), id="others", marks=pytest.mark.slow),
    ],
)
def test_committed_start_runs_after_a_kill_and_a_rolled_back_one_never(
    shared_platform, client, application, env, libraries
):
    for library in libraries:
        start_in_process(shared_platform, client, env, library, dies=True)
    assert started(shared_platform) == []
    shared_platform.worker(**env, TOCSIN_OUTBOX_URL=application.url)
    shared_platform.wait(lambda: not application.column("SELECT id FROM tocsin_outbox"))
    assert started(shared_platform) == [f"{library}-kept" for library in libraries]
    assert [client.workflow(f"{library}-kept").result(PATIENCE) for library in libraries] == list(libraries)


def test_libraries_with_a_hook_send_right_after_the_commit(shared_platform, client, application):
    libraries = [library for library in LIBRARIES if library != "django"]  # the saga's test covers Django
    for library in libraries:
        start_all(client.server, library, dies=False)
    assert started(shared_platform) == ["session-kept", "async-session-kept"]
    relay(client, application)
    assert sorted(started(shared_platform)) == sorted(f"{library}-kept" for library in libraries)


@pytest.mark.slow
def test_outage_fails_no_commit_and_loses_no_start(shared_platform, client, application, caplog):
    stopped = shared_platform.process("api", "--port", "0")
    address = stopped.wait_for_line(r"api_ready url=(http://[^/\s]+)")[1]
    stopped.pause()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(outbox, "REQUEST_TIMEOUT", 0.05)
        start_all(address, "session", dies=False)
        start_all(address, "async-session", dies=False)
        was_sent = application.column("SELECT first_sent_at IS NOT NULL FROM tocsin_outbox ORDER BY position")
        assert was_sent == [True, False], "only the first commit waits for the API"
        with tocsin.Client(address) as unreachable, pytest.raises(UnreachableError):
            relay(unreachable, application)
    stopped.kill()
    assert "outbox_send_deferred" in caplog.text
    assert relay(client, application)
    assert started(shared_platform) == ["session-kept", "async-session-kept"]


def test_nothing_starts_before_the_commit_and_options_arrive(shared_platform, client, application):
    options = {
        "labels": {"shop": "7"},
        "context": {"tenant": "7"},
        "timeout": "2h",
        "delay": "1h",
        "signal": "close",
    }
    with psycopg.connect(application.url) as connection:
        assert client.start_workflow(echo, "ä %s :x", id="a", in_transaction=connection, **options) is None
        relay(client, application)
        assert started(shared_platform) == []
    bodies = []

    def record(method, path, body, **options):
        bodies.append(body)
        return client.request(method, path, body, **options)

    relay(client, application, request=record)
    assert started(shared_platform) == ["a"]
    assert bodies == [tocsin.client.payloads.start_request(echo, ("ä %s :x",), {"id": "a", **options})[1]]


@pytest.mark.slow
def test_refused_row_is_kept_and_blocks_no_other(shared_platform, client, application, caplog):
    enqueue(client, application, "c", "c", "b")
    enqueue(client, application, "invalid", tier="batch")
    application.connection.execute("UPDATE tocsin_outbox SET request = replace(request, 'batch', 'none')")
    enqueue(client, application, "a")
    assert relay(client, application)
    assert started(shared_platform) == ["c", "b", "a"]
    taken, invalid = application.column("SELECT error FROM tocsin_outbox ORDER BY position")
    assert ("workflow_id_taken" in taken, "tier" in invalid) == (True, True)
    assert caplog.text.count("outbox_start_refused") == 2
    client.workflow("c").terminate()
    application.connection.execute(
        "UPDATE tocsin_outbox SET error = NULL, first_sent_at = NULL, sender = NULL"
    )
    relay(client, application)
    assert started(shared_platform) == ["c", "b", "a", "c"]


def test_temporary_refusal_delays_only_its_workflow_id(shared_platform, client, application):
    def without_shard(method, path, body, **options):
        if body["id"] == "a" and "ifRunning" not in body:
            raise RefusedError(503, {}, path, {})
        return client.request(method, path, body, **options)

    enqueue(client, application, "a")
    enqueue(client, application, "a", "b", if_running="use")
    assert not relay(client, application, request=without_shard)
    assert started(shared_platform) == ["b"]
    assert relay(client, application)
    assert (started(shared_platform), application.column("SELECT id FROM tocsin_outbox")) == (["b", "a"], [])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arrived", "days", "token", "runs", "is_kept"),
    [
        (True, 0, "", 1, False),
        (True, 2, "", 1, True),
        (True, 0, "another", 1, True),
        (False, 2, "", 1, False),
        (False, 0, "another", 1, False),
        (False, 31, "", 0, True),
    ],
)
def test_lost_response_never_starts_twice(
    shared_platform, client, application, arrived, days, token, runs, is_kept
):
    def lose_response(*args, **options):
        if arrived:
            client.request(*args, **options)
            client.workflow("a").terminate()  # the ID alone would now allow a second start
        raise ConnectionError

    enqueue(client, application, "a")
    with pytest.raises(ConnectionError):
        relay(client, application, request=lose_response)
    application.connection.execute("UPDATE tocsin_outbox SET first_sent_at = now() - %s", [timedelta(days)])
    if days or token:
        shared_platform.database.execute("DELETE FROM idempotency_keys")
    relay(client, application, authorization=token)
    assert len(started(shared_platform)) == runs
    errors = application.column("SELECT error FROM tocsin_outbox")
    assert ["may have succeeded before" in error for error in errors] == [True] * is_kept


def test_invalid_starts_write_nothing(client, application):
    connection = application.connection
    with pytest.raises(TransactionError, match="has no transaction"):
        client.start_workflow(echo, "a", id="a", in_transaction=connection)
    with connection.transaction():
        for id, message in (
            (None, "needs an ID"),
            ("order/7", "not a valid workflow ID"),
            (7, "not a valid"),
        ):
            with pytest.raises(ValueError, match=message):
                client.start_workflow(echo, "a", id=id, in_transaction=connection)
        for name, value in (
            ("context", {"tenant": 7}),
            ("concurrency", {"max": 0}),
            ("delay", "soon"),
            ("pool", "A"),
        ):
            with pytest.raises(ValueError, match=name):
                client.start_workflow(echo, "a", id="a", in_transaction=connection, **{name: value})
        for value, message in (
            ("a\0", "U.0000"),
            (json.loads("[" * 70 + "]" * 70), "nested"),
            (10**400, "digits"),
        ):
            with pytest.raises(ValueError, match=message):
                client.start_workflow("shop.reply", value, id="a", in_transaction=connection)
    with pytest.raises(TransactionError, match="add bind=engine"):
        client.start_workflow(echo, "a", id="a", in_transaction=Session())
    assert application.column("SELECT id FROM tocsin_outbox") == []


@pytest.mark.gate
@pytest.mark.long
def test_outbox_has_the_size_limit_of_the_api(shared_platform, client, application, monkeypatch):
    def start(id, size):
        body = tocsin.client.payloads.start_request(echo, ("",), {"id": id})[1]
        text = "ä" + "x" * (size - len(json.dumps(body, separators=(",", ":"))) - 2)
        with application.connection.transaction():
            client.start_workflow(echo, text, id=id, in_transaction=application.connection)

    start("largest", 2**24)
    with pytest.raises(ValueError, match="TOCSIN_BODY_LIMIT"):
        start("larger", 2**24 + 1)
    relay(client, application)
    assert started(shared_platform) == ["largest"]
    monkeypatch.setenv("TOCSIN_BODY_LIMIT", str(2**25))
    start("larger", 2**24 + 1)
    assert application.column("SELECT workflow_id FROM tocsin_outbox") == ["larger"]


@pytest.mark.slow
@pytest.mark.parametrize("library", ["session", "async-session"])
def test_tenant_schema_may_not_hide_the_outbox(shared_platform, client, application, library):
    connection = application.connection
    connection.execute('CREATE SCHEMA "Acme"; SET search_path = "Acme", public')
    connection.execute(f'ALTER DATABASE "{connection.info.dbname}" SET search_path FROM CURRENT')
    create_tables(connection)
    with pytest.raises(TransactionError, match="several schemas"):
        start_all(client.server, library, dies=False)
    connection.execute('DROP TABLE "Acme".tocsin_outbox')
    start_all(client.server, library, dies=False)
    assert started(shared_platform) == [f"{library}-kept"]


def test_start_overtakes_no_row_of_its_serial_queue(shared_platform, client, application):
    enqueue(client, application, "a1", concurrency={"key": "a", "max": 1})
    with connect("session") as books, books.transaction():
        for id in ("a2", "b1", "b2"):
            limit = {"key": id[0], "max": 1}
            client.start_workflow(echo, id, id=id, concurrency=limit, in_transaction=books.connection)
    assert started(shared_platform) == ["b1", "b2"]
    relay(client, application)
    assert started(shared_platform) == ["b1", "b2", "a1", "a2"]


@pytest.mark.slow
def test_async_scoped_session_starts_a_workflow(shared_platform, client, application):
    async def start():
        async with tocsin.AsyncClient(client.server) as async_client, connect_async("async-session") as books:
            session = async_scoped_session(lambda: books.connection, asyncio.current_task)
            await async_client.start_workflow(echo, "a", id="a", in_transaction=session)
            await session.commit()

    asyncio.run(start())
    assert started(shared_platform) == ["a"]


def test_client_waits_for_a_start_that_is_not_sent_yet(client, application, monkeypatch):
    enqueue(client, application, "late")
    with pytest.raises(tocsin.client.RefusedError, match="not found"):
        client.workflow("late")
    monkeypatch.setattr(
        "tocsin.client.synchronous.time", SimpleNamespace(sleep=lambda _: relay(client, application))
    )
    assert client.workflow("late", wait_timeout=600).job_name == "late"


def test_only_old_steps_are_deleted(application):
    application.connection.execute(
        "INSERT INTO tocsin_steps SELECT n, '1', now() - interval '121 days' FROM generate_series(1, 1001) n "
        "UNION ALL SELECT 0, '1', now() - interval '119 days'"
    )
    database = adapt(application.connection, is_async=False)
    assert [outbox_relay.clean_up(database, RETENTION) for _ in range(2)] == [True, False]
    assert application.column("SELECT key FROM tocsin_steps") == ["0"]


PLACE_ORDERS = """
import django
from django.core.management import call_command
from django.test import Client
from tocsin.client import outbox

outbox.REQUEST_TIMEOUT = 200
django.setup()
call_command("migrate")
call_command("makemigrations", check=True)
for address in ("", "1 Main Street"):
    response = Client(SERVER_NAME="localhost").post("/orders", {"product": "tea", "address": address})
    assert response.status_code == 201
"""


@pytest.mark.long
def test_order_saga_survives_a_killed_worker(shared_platform, client, application):
    env = {
        "DJANGO_SETTINGS_MODULE": "order_saga.settings",
        "TOCSIN_WORKFLOWS": "order_saga.saga",
        "TOCSIN_API_URL": client.server,
        "TOCSIN_OUTBOX_URL": application.url,
        "PYTHONPATH": str(ROOT / "examples"),
    }
    with shared_platform.start([sys.executable, "-c", PLACE_ORDERS], name="shop", **env) as shop:
        assert shop.wait() == 0, shop.text()
    assert started(shared_platform) == ["order-1", "order-2"]
    killed = shared_platform.process("worker", **env, TOCSIN_CRASH_AT="activity-returned:3")
    assert killed.wait() == -signal.SIGKILL
    assert application.column("SELECT count(*) > 0 FROM tocsin_steps") == [True]
    shared_platform.worker(**env)
    assert [client.workflow(f"order-{n}").result(PATIENCE) for n in (1, 2)] == ["cancelled", "shipped"]
    payments = application.connection.execute("SELECT order_id, cents FROM order_saga_payment ORDER BY 1, id")
    assert payments.fetchall() == [(1, 450), (1, -450), (2, 450)]
    assert application.column("SELECT stock FROM order_saga_product") == [9]
    assert application.column("SELECT status FROM order_saga_order ORDER BY id") == ["cancelled", "shipped"]
