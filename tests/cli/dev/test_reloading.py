"""`tocsin dev` replaces its worker after an edit of workflow code."""

import os

import pytest

from tests.cli.dev.dev_process import Dev
from tocsin import Client

pytestmark = [pytest.mark.integration, pytest.mark.slow]
FLOWS = """
import asyncio, time
from pathlib import Path
from tocsin import activity, workflow
from prices.table import PRICE

@activity
def price() -> int:
    return PRICE

@activity(max_attempts=1)
def generate_code() -> None:
    Path("generated.py").write_text("x = 1")
    time.sleep(1)  # in which the dev server notices the file

@workflow
async def quote() -> list[int]:
    await generate_code()
    first, go = await price(), asyncio.Event()
    @workflow.update
    def ping() -> None: ...
    @workflow.signal
    def proceed() -> None:
        go.set()
    await go.wait()
    return [first, await price()]
"""


def test_running_workflow_gets_the_edit_after_a_syntax_error(tmp_path, monkeypatch):
    monkeypatch.setenv("TOCSIN_WORKFLOWS", "flows")
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    (tmp_path / "flows.py").write_text(FLOWS)
    (tmp_path / "prices").mkdir()
    table, draft = tmp_path / "prices/table.py", tmp_path / "draft"

    def save(text):
        """Keep the size and the time, by which Python recognizes its bytecode."""
        draft.write_text(text)
        os.utime(draft, (10**9, 10**9))
        draft.replace(table)

    save("PRICE = 1")
    with Dev(tmp_path, ("--no-sample",)) as dev, Client(dev.url) as client:
        run = client.start_workflow("flows.quote")
        run.update("ping")
        save("PRICE = (")
        dev.process.wait_for_line("correct it and save again")
        assert "SyntaxError" in dev.process.text()
        save("PRICE = 2")
        dev.process.wait_for_line("the worker runs the new code")
        run.signal("proceed")
        assert run.result() == [1, 2]
        assert (tmp_path / "generated.py").exists()
        assert "generated.py" not in dev.process.text()
