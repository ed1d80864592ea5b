"""`activity.once` in the test environment, on PostgreSQL. Django and real workers: tests/tasks/workflows."""

from __future__ import annotations

import subprocess
import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from decimal import Decimal

import psycopg
import pytest
from sqlalchemy import create_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from tests.support.patience import PATIENCE, eventually
from tocsin import PermanentError, activity
from tocsin.transactions import TransactionError, create_tables
from tocsin.workflows.activity_context import ActivityCancelled, ActivityContext, ActivityInfo, running
from tocsin.workflows.testing import run
from workflows.bookkeeping import ASYNC, SYNC, Abort, Entry, booking, connect

LIBRARIES = [library for library in SYNC if library != "django"]


@contextmanager
def attempt(run_id="run", workflow_id="order", **fields):
    info = ActivityInfo(run_id=run_id, attempt=1, workflow_id=workflow_id)
    token = running.set(ActivityContext(info, lambda details: None, **fields))
    try:
        yield
    finally:
        running.reset(token)


def book(books, tag="a", error=None, **options):
    with activity.once(books.connection, Entry, **options) as step:
        if not step.done:
            step.result = books.insert(tag)
            if error:
                raise error
    return step.result


@pytest.mark.parametrize("library", [*LIBRARIES, *ASYNC])
def test_retry_gets_the_typed_result_and_each_test_has_its_own_step(application, library):
    results = [run(booking, library, tag, "retry").value for tag in "ab"]
    assert application.column("SELECT tag FROM entries ORDER BY id") == ["a", "b"]
    assert results == [
        Entry(id, Decimal("4.50")) for id in application.column("SELECT id FROM entries ORDER BY id")
    ]


@pytest.mark.parametrize("library", LIBRARIES)
def test_rollback_leaves_nothing_and_steps_need_their_own_names(application, library):
    with attempt(), connect(library) as books:
        with pytest.raises(Abort):
            book(books, "rolled back", Abort)
        assert application.column("SELECT key FROM tocsin_steps") == []
        book(books, "a")
        with pytest.raises(PermanentError, match="its own name"):
            book(books, "same name")
        book(books, "b", name="second")
    assert application.column("SELECT tag FROM entries ORDER BY id") == ["a", "b"]


@pytest.mark.parametrize("first_commits", [True, False])
def test_overlapping_attempt_waits_for_the_first(application, first_commits):
    def second():
        with attempt(), connect("session") as books:
            return book(books, "second")

    waiting = (
        "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'transactionid'"
    )
    with ThreadPoolExecutor(1) as thread, attempt(), connect("psycopg") as books:
        try:
            with activity.once(books.connection, Entry) as step:
                assert not step.done
                step.result, later = books.insert("first"), thread.submit(second)
                while not (application.column(waiting) or later.done()):
                    pass
                if not first_commits:
                    raise Abort
        except Abort:
            pass
        assert [later.result(PATIENCE).id] == application.column("SELECT id FROM entries")
    assert application.column("SELECT tag FROM entries") == ["first" if first_commits else "second"]


@pytest.mark.parametrize("is_needed", [True, False])
def test_compensation_waits_for_a_commit_in_progress(application, is_needed):
    asked, response = threading.Event(), Future()

    def ask():
        asked.set()
        return response

    def charge():
        with attempt("charge", "order/child", is_needed=ask), connect("psycopg") as books:
            book(books)

    def compensate():
        with attempt("refund"), psycopg.connect(application.url) as connection:
            connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
            with activity.once(connection) as step:
                assert not step.done
                return connection.execute("SELECT tag FROM entries").fetchall()

    waiting = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory'"
    with ThreadPoolExecutor(2) as threads:
        charged = threads.submit(charge)
        assert asked.wait(PATIENCE)
        seen = threads.submit(compensate)
        eventually(lambda: application.column(waiting) or seen.done())
        response.set_result(is_needed)
    assert isinstance(charged.exception(), ActivityCancelled) != is_needed
    assert (seen.result(), application.column("SELECT tag FROM entries")) == (
        [("a",)] * is_needed,
        ["a"] * is_needed,
    )


def test_block_that_ignores_done_or_has_no_valid_result_commits_nothing(application):
    with attempt(), connect("psycopg") as books:
        with pytest.raises(PermanentError, match=r"if not step\.done"), activity.once(books.connection):
            books.insert("a")
        with (
            pytest.raises(PermanentError, match=r"valid step\.result"),
            activity.once(books.connection, int) as step,
        ):
            books.insert(str(step.done))
    assert application.column("SELECT tag FROM entries UNION SELECT key FROM tocsin_steps") == []


@pytest.mark.parametrize("library", LIBRARIES)
def test_open_transaction_is_refused(application, library):
    with attempt(), connect(library) as books:
        books.insert("begins a transaction")
        with pytest.raises(PermanentError, match="already has one"):
            book(books)


def test_commit_inside_the_block_is_not_repeated(application):
    def commit_inside():
        with attempt(), connect("session") as books, activity.once(books.connection) as step:
            books.insert(str(step.done))
            books.connection.commit()

    with pytest.raises(Exception, match="closed transaction"):
        commit_inside()
    with pytest.raises(PermanentError, match="remove that commit"):
        commit_inside()
    assert application.column("SELECT tag FROM entries") == ["False"]


def test_codec_encrypts_the_result(application, monkeypatch):
    monkeypatch.setenv("TOCSIN_WORKFLOW_CODEC", "workflows.shop:codec")
    assert run(booking, "psycopg", "a", "retry").value == Entry(1, Decimal("4.50"))
    [stored] = application.column("SELECT result FROM tocsin_steps")
    assert (stored.startswith('{"tocsin/sealed"'), "4.50" in stored) == (True, False)


def test_unsupported_connections_and_missing_tables_are_explained(application):
    url = application.url.replace("postgresql:", "postgresql+psycopg:")
    for connection, message in (
        (url, "str is not a supported connection"),
        (Session(create_engine("sqlite://")), "the database is sqlite"),
        (Session(create_engine(url, isolation_level="AUTOCOMMIT")), "AUTOCOMMIT"),
    ):
        with pytest.raises(TransactionError, match=message):
            create_tables(connection)
    application.connection.execute("DROP TABLE tocsin_steps")
    for library in LIBRARIES:
        with attempt(), connect(library) as books, pytest.raises(TransactionError, match="create_tables"):
            book(books)
    create_tables(scoped_session(sessionmaker(create_engine(url))))
    with attempt(), psycopg.connect(application.url) as connection, activity.once(connection) as step:
        assert not step.done


@pytest.mark.slow
def test_client_and_decorators_import_no_database_library():
    code = "import sys; from tocsin import Client, activity; print(*{'psycopg', 'sqlalchemy', 'django'} & {*sys.modules})"
    assert subprocess.check_output([sys.executable, "-c", code], text=True).strip() == ""


def test_step_is_not_returned_for_other_arguments(application):
    with connect(LIBRARIES[0]) as books:
        with attempt(variants=["wrong", "corrected"]):
            first = book(books)
        with (
            attempt(variants=["wrong", "corrected", "wrong"]),
            pytest.raises(PermanentError, match="other arguments"),
        ):
            book(books)
        with attempt(variants=["wrong", "corrected", "wrong", "corrected"]):
            assert book(books) == first
    assert application.column("SELECT tag FROM entries") == ["a"]
