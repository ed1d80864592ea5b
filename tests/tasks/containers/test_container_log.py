"""The stored log has a container's last lines, wherever the stream from the engine has stopped."""

from __future__ import annotations

import asyncio
from uuid import uuid4

import pytest

from tests.support.docker import IMAGE, DockerEngine
from tocsin.ids import RunKey
from tocsin_tasks.containers.container_log import ContainerLog
from tocsin_tasks.containers.ending import END_LINES
from tocsin_tasks.execution.live_log import LEFT_OUT


@pytest.mark.slow
@pytest.mark.parametrize("count", [0, 3, END_LINES + 10])
def test_lines_after_the_end_of_the_stream_are_stored_once(engine: DockerEngine, count: int) -> None:
    """The stream ends with the container's first execution; its second one prints the missed lines."""
    script = f'if [ -e /ran ]; then seq 1 {count} | sed "s/$/{"x" * 90}/"; else echo begin; : > /ran; fi'
    with engine.client() as client:
        container = client.create_container(IMAGE, ["/bin/sh", "-c", script], network_disabled=True)["Id"]
        log = ContainerLog(engine.url, container, RunKey(uuid4(), 0), 1, mask=None, limit=2_000_000)
        try:
            for read in (log.follow, log.finish):
                client.start(container)
                assert client.wait(container)["StatusCode"] == 0
                asyncio.run(read())
        finally:
            client.remove_container(container, force=True)
    (chunk,), _ = log.take(0)
    missed = [f"{number}{'x' * 90}" for number in range(1, count + 1)]
    gap = [LEFT_OUT] if count > END_LINES else []
    assert [line.text for line in chunk.lines] == ["begin", *gap, *missed[-END_LINES:]]


@pytest.mark.slow
def test_log_whose_end_cannot_be_read_has_a_note(engine: DockerEngine) -> None:
    with engine.client() as client:
        command = ["/bin/sh", "-c", "echo begin"]
        container = client.create_container(IMAGE, command, network_disabled=True)["Id"]
        log = ContainerLog(engine.url, container, RunKey(uuid4(), 0), 1, mask=None, limit=2_000_000)
        try:
            client.start(container)
            client.wait(container)
            asyncio.run(log.follow())
        finally:
            client.remove_container(container, force=True)
    asyncio.run(log.finish())
    (chunk,), _ = log.take(0)
    assert [(line.stream, line.text) for line in chunk.lines] == [
        ("stdout", "begin"),
        ("tocsin", "[… lines may be missing: the engine did not return the end of the log …]"),
    ]
