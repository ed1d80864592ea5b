"""Fixture `application`: the database of an application, with the tables of tocsin and of `workflows.bookkeeping`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import psycopg
import pytest

from tocsin.transactions import create_tables


class Application:
    """Database of an application."""

    def __init__(self, url: str, connection: psycopg.Connection[Any]) -> None:
        self.url, self.connection = url, connection

    def column(self, query: str) -> list[Any]:
        return [row[0] for row in self.connection.execute(query.encode())]


@pytest.fixture
def application(new_database: Callable[..., str], monkeypatch: pytest.MonkeyPatch) -> Iterator[Application]:
    url = new_database(migrated=False).replace("+psycopg", "")
    monkeypatch.setenv("SHOP_DATABASE", url)
    with psycopg.connect(url, autocommit=True) as connection:
        create_tables(connection)
        connection.execute("CREATE TABLE entries (id serial PRIMARY KEY, tag text NOT NULL)")
        yield Application(url, connection)
