"""Every fixture that uses `database_url` gets the aged database here."""

from __future__ import annotations

import pytest


@pytest.fixture
def database_url(aged_database_url: str) -> str:
    return aged_database_url
