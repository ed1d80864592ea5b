"""A listen address that is in use is rejected like any other bad input."""

from __future__ import annotations

import socket

import pytest

from tocsin.config.settings import Settings
from tocsin.errors import InvalidError
from tocsin_api.server import run


def test_busy_port_error_includes_a_fix() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(InvalidError) as refused:
            run(Settings(), "127.0.0.1", port)
    assert f"cannot listen on 127.0.0.1:{port}" in str(refused.value.problems[0])
    assert "another --port" in refused.value.problems[0].fix
