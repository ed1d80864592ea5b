"""The command line shows what the retry of a workflow repeats, and asks first."""

from __future__ import annotations

import io
import sys

import pytest

from tests.support.workflows import Shop
from tocsin_cli import main

REPEATED = "2  workflows.charges.charge"


class Terminal(io.StringIO):
    """Text stream that is a terminal."""

    def isatty(self) -> bool:
        return True


def _failed(shop: Shop, order: str) -> str:
    body = {"workflow": "workflows.charges.charge_then_fail", "args": [order], "id": order}
    run = shop.platform.client.post("/workflows", json=body).json()["runId"]
    assert shop.platform.wait_for_end(run)["status"] == "failed"
    return str(run)


def _was_repeated(shop: Shop, order: str) -> bool:
    runs = shop.platform.client.get(f"/jobs/name:{order}/runs").json()["items"]
    return len(runs) > 1 or runs[0]["status"] != "failed" or runs[0]["attempt"] > 1


@pytest.mark.gate
@pytest.mark.long
@pytest.mark.parametrize(
    "command",
    ["run retry {run}", "run retry --name {order}", "run retry --name {order} --expect 1", "dead redrive {run}",
     "failure retry --job {order} --start-over"],
)  # fmt: skip
def test_retry_of_a_workflow_needs_a_confirmation(
    shop: Shop, command: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    shop.worker(TOCSIN_WORKFLOWS="workflows.charges")
    for order, typed, options in (("a", "n\n", []), ("b", "y\n", []), ("c", "", ["--yes"])):
        arguments = command.format(run=_failed(shop, order), order=order).split()
        with monkeypatch.context() as patch:
            patch.setattr(sys, "stdin", Terminal(typed))
            patch.setattr(sys, "stdout", Terminal())
            code = main.run([*arguments, *options, "--server", str(shop.platform.client.base_url)])
        messages = capsys.readouterr().err
        assert (code, _was_repeated(shop, order)) == ((1, False) if order == "a" else (0, True))
        assert (REPEATED in messages, messages.count("[y/N]")) == ((False, 0) if options else (True, 1))


@pytest.mark.slow
def test_retry_without_a_terminal_warns_and_continues(shop: Shop, capsys: pytest.CaptureFixture[str]) -> None:
    shop.worker(TOCSIN_WORKFLOWS="workflows.charges")
    assert main.run(["run", "retry", _failed(shop, "a"), "--server", str(shop.platform.client.base_url)]) == 0
    assert REPEATED in capsys.readouterr().err
    assert _was_repeated(shop, "a")
