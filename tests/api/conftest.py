"""Fixtures for the tests of the API."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.api.teams import other_team
from tests.support.api import Api
from tocsin.config.settings import Settings


@pytest.fixture
def other(api: Api, settings: Settings) -> Iterator[Api]:
    """Provide the API of a second team on the database of `api`."""
    with other_team(api, settings) as other_api:
        yield other_api
