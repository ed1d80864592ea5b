"""Plugin of pytest with the fixture `tocsin_environment`. Every run of pytest loads it, so it imports late."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tocsin.testing import Environment


@pytest.fixture
def tocsin_environment() -> Iterator[Environment]:
    """Execute the workflows that any client starts during the test in this process, without services."""
    from tocsin.testing import Environment

    with Environment() as environment:
        yield environment
