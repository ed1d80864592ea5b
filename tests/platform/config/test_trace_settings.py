"""Settings for the destination of traces."""

from __future__ import annotations

import pytest

from tocsin.config.settings import Settings


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("http://collector:4318", "http://collector:4318/v1/traces"),
        ("https://gateway.test/otlp", "https://gateway.test/otlp/v1/traces"),
        ("https://gateway.test/otlp/", "https://gateway.test/otlp/v1/traces"),
        ("https://gateway.test/otlp/v1/traces", "https://gateway.test/otlp/v1/traces"),
    ],
)
def test_path_of_traces_is_added_to_a_base_address(address: str, expected: str) -> None:
    assert Settings(traces=address).traces == expected
