"""Test of web_bank.py that needs no server of tocsin, only the application's own database.

BANK_DATABASE_URL=postgresql://… pytest test_web_bank.py
"""

import os
from collections.abc import Iterator

import psycopg
import pytest
from fastapi.testclient import TestClient
from web_bank import app

from tocsin.testing import Environment


@pytest.fixture
def database(monkeypatch: pytest.MonkeyPatch) -> Iterator[psycopg.Connection]:
    """Give the application an empty schema."""
    monkeypatch.setenv("PGOPTIONS", "-c search_path=bank_test")
    with psycopg.connect(os.environ["BANK_DATABASE_URL"], autocommit=True) as connection:
        connection.execute("CREATE SCHEMA bank_test")
        yield connection
        connection.execute("DROP SCHEMA bank_test CASCADE")


def test_transfer_books_both_accounts(database: psycopg.Connection) -> None:
    # The environment comes first, so that the worker of the lifespan finds it.
    with Environment() as environment, TestClient(app) as web:
        response = web.post("/transfers", json={"source": "ada", "target": "grace", "cents": 250})
        environment.client.workflow(response.json()["runId"]).result()
    bookings = database.execute("SELECT account, cents FROM bookings ORDER BY account").fetchall()
    assert bookings == [("ada", -250), ("grace", 250)]
