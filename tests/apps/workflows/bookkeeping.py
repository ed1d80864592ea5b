"""Steps and starts in an application's transactions, for each supported library."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import psycopg
from psycopg.rows import dict_row
from sqlalchemy import NullPool, create_engine, event, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

import tocsin
from tocsin import PermanentError, activity, workflow
from workflows.effects import Ledger

SYNC = ("psycopg", "connection", "session", "django")
ASYNC = ("async-psycopg", "async-connection", "async-session")


@dataclass
class Entry:
    id: int
    amount: Decimal


def _url(driver: str = "") -> str:
    return os.environ["SHOP_DATABASE"].replace("postgresql:", f"postgresql{driver}:")


class Books:
    """Connection of one library."""

    def __init__(self, library: str, connection: Any) -> None:
        self.library, self.connection = library.removeprefix("async-"), connection

    def transaction(self) -> Any:
        """Return a transaction, or a savepoint inside one."""
        if self.library == "django":
            from django.db import transaction

            return transaction.atomic()
        if self.library == "psycopg":
            return self.connection.transaction()
        return self.connection.begin_nested() if self.connection.in_transaction() else self.connection.begin()

    def _execute(self, tag: str) -> Any:
        statement = f"INSERT INTO entries (tag) VALUES ('{tag}') RETURNING id"
        if self.library == "django":
            return self.connection.cursor().execute(statement)
        return self.connection.execute(statement if self.library == "psycopg" else text(statement))

    def insert(self, tag: str) -> Entry:
        return self._entry(self._execute(tag).fetchone())

    async def insert_async(self, tag: str) -> Entry:
        row = (await self._execute(tag)).fetchone()
        return self._entry(await row if self.library == "psycopg" else row)

    def _entry(self, row: Any) -> Entry:
        return Entry(row["id" if self.library == "psycopg" else 0], Decimal("4.50"))


@contextmanager
def connect(library: str) -> Iterator[Books]:
    if library == "django":
        from django.db import connection

        yield Books(library, connection)
    elif library == "psycopg":
        with psycopg.connect(_url(), row_factory=dict_row) as connection:
            yield Books(library, connection)
    else:
        engine = create_engine(_url("+psycopg"), pool_size=1, max_overflow=0)
        with Session(engine) if library == "session" else engine.connect() as connection:
            yield Books(library, connection)
        engine.dispose()


@asynccontextmanager
async def connect_async(library: str) -> AsyncIterator[Books]:
    if library == "async-psycopg":
        async with await psycopg.AsyncConnection.connect(_url(), row_factory=dict_row) as connection:
            yield Books(library, connection)
    else:
        engine = create_async_engine(_url("+psycopg"), poolclass=NullPool)
        async with AsyncSession(engine) if library == "async-session" else engine.connect() as connection:
            yield Books(library, connection)


def _die(*_: object) -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def _after_commit(failure: str, is_repeated: bool) -> None:
    if failure == "kill" and not is_repeated:
        _die()
    if failure and not is_repeated:
        raise (PermanentError if failure == "permanent" else ConnectionError)("after the commit")


@activity(retry_policy={"initial": "1s"})
def book(library: str, tag: str, failure: str) -> Entry:
    with connect(library) as books, activity.once(books.connection, Entry) as step:
        is_repeated = step.done
        step.result = books.insert(tag)  # also in a repetition, which must not commit it
    _after_commit(failure, is_repeated)
    return step.result


@activity(retry_policy={"initial": "1s"})
async def book_async(library: str, tag: str, failure: str) -> Entry:
    async with connect_async(library) as books, activity.once(books.connection, Entry) as step:
        is_repeated = step.done
        step.result = await books.insert_async(tag)
    _after_commit(failure, is_repeated)
    return step.result


@workflow
async def booking(library: str, tag: str, failure: str = "") -> Entry:
    return await (book if library in SYNC else book_async)(library, tag, failure)


@workflow(trusted=["workflows.effects"])
async def corrected_booking() -> Entry:
    return await book("django", Ledger("releases").lines()[-1], "permanent")


@activity
def book_inside_atomic() -> None:
    with connect("django") as books, books.transaction(), activity.once(books.connection) as step:
        books.insert(str(step.done))


@workflow
async def nested_booking() -> None:
    await book_inside_atomic()


@workflow
async def echo(value: str) -> str:
    return value


class Abort(Exception):
    """Reason for a rollback."""


def start_all(server: str, library: str, *, dies: bool) -> None:
    """Start workflows in a transaction and a savepoint that roll back, then `<library>-kept` in one that commits."""

    def options(books: Books, name: str) -> dict[str, Any]:
        return {"id": f"{library}-{name}", "in_transaction": books.connection}

    def die_before_hooks(books: Books) -> None:
        if dies and library == "django":
            books.connection.on_commit(_die)
        elif dies and books.library == "session":
            session = getattr(books.connection, "sync_session", books.connection)
            event.listen(session, "after_commit", lambda _: session.in_nested_transaction() or _die())

    async def start_async() -> None:
        async with tocsin.AsyncClient(server) as client, connect_async(library) as books:
            with suppress(Abort):
                async with books.transaction():
                    await client.start_workflow(echo, "x", **options(books, "rolled-back"))
                    raise Abort
            async with books.transaction():
                die_before_hooks(books)
                async with books.transaction():
                    await client.start_workflow(echo, library, **options(books, "kept"))
                with suppress(Abort):
                    async with books.transaction():
                        await client.start_workflow(echo, "x", **options(books, "savepoint"))
                        raise Abort

    if library in ASYNC:
        asyncio.run(start_async())
    else:
        with tocsin.Client(server) as client, connect(library) as books:
            with suppress(Abort), books.transaction():
                client.start_workflow(echo, "x", **options(books, "rolled-back"))
                raise Abort
            with books.transaction():
                die_before_hooks(books)
                with books.transaction():
                    client.start_workflow(echo, library, **options(books, "kept"))
                with suppress(Abort), books.transaction():
                    client.start_workflow(echo, "x", **options(books, "savepoint"))
                    raise Abort
    if dies:
        _die()
