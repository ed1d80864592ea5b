"""The client against a real platform: its documented examples, and waiting for an unavailable server."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from celery import Celery

from tests.support.paths import ROOT
from tests.support.platform import Platform
from tests.support.receiver import Receiver
from tocsin.client import Client, RefusedError, StillRunningError, UnreachableError, declare

PAGE = ROOT / "docs" / "guides/python.md"


@pytest.fixture
def url(platform: Platform, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[str]:
    """Yield the API's URL and make it the default for clients."""
    monkeypatch.setenv("TOCSIN_API_URL", str(platform.client.base_url))
    monkeypatch.setenv("TOCSIN_CONFIG_HOME", str(tmp_path))
    yield str(platform.client.base_url)
    declare._jobs.clear()


def execute(block: str, names: dict[str, Any]) -> list[tuple[str, str]]:
    """Run the code; return the value and the comment of each expression with a trailing comment."""
    lines, results = block.splitlines(), []
    for node in ast.parse(block).body:
        code = ast.unparse(node)
        comment = re.search(r"  # (.*)$", lines[(node.end_lineno or 1) - 1])
        if isinstance(node, ast.Expr) and comment:
            results.append((str(eval(code, names)), comment[1]))
        else:
            exec(code, names)
    return results


def test_every_block_of_the_page_works_as_documented(
    platform: Platform, receiver: Receiver, url: str
) -> None:
    platform.node()
    platform.worker()
    text = PAGE.read_text().replace("https://billing.internal/", f"{receiver.url}/ok?")
    names: dict[str, Any] = {"__name__": "billing.tasks"}
    results = [
        pair
        for block in re.findall(r"```python\n(.*?)```", text, re.DOTALL)
        for pair in execute(block, names)
    ]
    assert len(results) >= 9
    assert [gave for gave, _ in results] == [says for _, says in results]
    ended = next(event for event in names["client"].events(after="0") if event.status == "succeeded")
    assert ended.job_name == "nightly-close"
    names["client"].request("PUT", "/maintenance", {"on": True})
    assert "maintenance" in [finding.code for finding in names["client"].findings()]
    names["client"].close()


def test_common_mistakes_are_rejected() -> None:
    def plain() -> None: ...

    with pytest.raises(TypeError, match="workers cannot import"):
        declare.job("0 3 * * *")(plain)
    app = Celery("x")
    task = app.task(plain, name="x.plain")
    for _ in range(2):
        declare.job("0 3 * * *")(task)
    with pytest.raises(ValueError, match=r"two jobs are named x\.plain"):
        declare.declared()
    declare._jobs.clear()


@pytest.mark.slow
def test_server_that_starts_late_is_waited_for_and_a_post_takes_effect_once(
    platform: Platform, url: str
) -> None:
    document = {"name": "late", "task": {"http": {"url": "http://127.0.0.1:1/"}}}
    port = url.rpartition(":")[2]
    platform.api.kill()
    with Client(patience=0) as hasty, pytest.raises(UnreachableError) as away:
        hasty.create_job(document)
    assert away.value.code == "unreachable"
    with Client(url) as client:
        starting = platform.process("api", "--port", port)
        assert client.create_job(document).name == "late"
        starting.wait_for_line("api[_ ]ready")
        with pytest.raises(RefusedError) as taken:
            client.create_job(document)
        with pytest.raises(RefusedError) as unknown:
            client.job("late/runs")  # a slash must not select another endpoint
        assert unknown.value.code == "not_found"
        assert client.change_jobs("pause", "late").done == 1
        assert (taken.value.status, taken.value.code, bool(taken.value.fix)) == (409, "name_taken", True)
        with pytest.raises(StillRunningError):  # there is no node
            client.start_run("late").wait(timeout=0)
