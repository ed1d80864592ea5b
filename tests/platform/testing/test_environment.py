"""Clients in the test environment: the behaviour of the API, on a clock that the test advances."""

import asyncio
import os
import subprocess
import sys
import tomllib
from datetime import timedelta

import pytest
from celery import signature

from tests.support.paths import ROOT
from tests.support.patience import PATIENCE
from tocsin import AsyncClient, Client, activity, durable, workflow
from tocsin.client import RefusedError, StillRunningError, WorkflowFailedError, substitute
from tocsin.testing import Environment
from tocsin.workflows.testing import START
from workflows import shop as code
from workflows.bookkeeping import connect

client = Client("http://tocsin.invalid", patience=0)


@pytest.fixture
def environment():
    with Environment() as environment:
        yield environment


@activity
def ring(name: str) -> str:
    return name


@workflow
async def alarm(name: str, *pauses: int) -> list[str]:
    rings = []
    for seconds in pauses:
        await asyncio.sleep(seconds)  # noqa: TID251
        rings.append(await ring(name))
    return rings


@workflow
async def approver(workflow_id: str) -> None:
    await asyncio.sleep(60)  # noqa: TID251
    await workflow.handle(workflow_id).signal("decide", "yes")


def outcome(function, *args, **kwargs):
    try:
        return function(*args, **kwargs)
    except RefusedError as error:
        return error.status, error.code, error.errors, error.code == "workflow_error" and error.detail
    except WorkflowFailedError as error:
        return error.status, error.reason, error.error
    except StillRunningError:
        return "still running"


def story(client):
    """Yield what a client observes."""

    def start(name, **options):
        return client.start_workflow(code.approval, name, id=name, **options).with_options(timeout=PATIENCE)

    run = start("a")
    yield run.job_name, run.kind, run.origin, run.final
    yield run.query("status"), outcome(run.query, "unknown"), outcome(run.result, 0)
    yield run.update("look", "Ada"), outcome(run.update, "look", "nobody"), outcome(run.update, "unknown")
    yield [run.with_options(id="same", timeout=PATIENCE).update("look", "Bob") for _ in range(2)]
    yield outcome(run.with_options(id="same").update, "other")
    yield outcome(run.answer, id="unknown"), outcome(client.workflow, "unknown")
    yield outcome(start, "a"), outcome(start, "not/valid"), outcome(start, "b", pool="not valid")
    with pytest.warns(UserWarning, match="in_vain was not started"):
        client.start_workflow(code.in_vain, id="a", if_running="use")
    yield start("a", if_running="use", signal=("decide", "yes")).run_id == run.run_id
    yield run.result(), run.query("status"), run.wait().output, run.wait().reason
    yield outcome(run.signal, "decide", "no"), outcome(run.update, "look", "Eve")
    yield outcome(run.cancel), outcome(run.terminate)
    yield outcome(start, "a", if_ended="refuse"), outcome(start, "a", if_ended="failed")
    for end in (
        lambda run: run.cancel("too late"),
        lambda run: run.terminate("too late"),
        lambda run: start("a", if_running="terminate"),
    ):
        run = start("a", update=("look", "Ada"))
        yield run.answer(timeout=PATIENCE)
        end(run)
        yield outcome(run.result)
    run = start("delayed", delay="1h")
    yield run.status, run.cancel("too late").status, outcome(run.result)
    yield start("early", delay="1s", signal=("decide", "no")).result()
    yield outcome(start("limited", timeout="500ms").result)
    yield outcome(client.execute_workflow, code.in_vain)
    starts = [{"workflow": code.approval, "args": ["x"], "id": name} for name in ("a", "c")]
    yield [getattr(item, "code", None) for item in client.start_workflows(starts)]


@pytest.mark.slow
def test_client_observes_the_same_as_with_the_api(shop):
    shop.worker()
    with Client(str(shop.platform.client.base_url)) as real:
        expected = list(story(real))
        with Environment():
            assert list(story(real)) == expected


def test_workflows_share_one_clock(environment):
    rings = []
    environment.replace({ring: lambda name: rings.append((name, (environment.now - START).seconds)) or name})
    client.start_workflow(alarm, "a", 10, 20)
    run = client.start_workflow(alarm, "b", 15, 100, delay="5s")
    environment.advance("30s")
    assert rings == [("a", 10), ("b", 20), ("a", 30)]
    with pytest.raises(StillRunningError):
        run.result(timeout=89)
    assert run.result(timeout=1) == ["b", "b"]


def test_workflows_signal_each_other(environment):
    run = client.start_workflow(code.approval, "7", id="order")
    with pytest.raises(AssertionError, match="order waits forever"):
        run.result()
    client.start_workflow(approver, "order")
    assert (run.result(), environment.now) == ("7: yes", START + timedelta(minutes=1))


def test_async_client_with_a_codec(environment, monkeypatch):
    monkeypatch.setenv("TOCSIN_WORKFLOW_CODEC", "workflows.shop:codec")

    async def main():
        async with AsyncClient(client.server, patience=0) as async_client:
            run = await async_client.start_workflow(code.approval, "7")
            await run.signal("decide", "yes")
            return await run.result(), await async_client.execute_workflow(alarm, "a", 3600)

    assert asyncio.run(main()) == ("7: yes", ["a"])


def test_durable_canvas_starts_in_the_environment(environment):
    durable(signature("shop.add", args=(1, 2))).start("sum", server=client.server)
    assert environment.workflow_ids == ["sum"]


def test_environment_ends_with_its_block():
    with Environment() as outer:
        with Environment():
            client.start_workflow(alarm, "a", id="inner")
        client.start_workflow(alarm, "a", id="outer")
    assert outer.workflow_ids == ["outer"]
    assert substitute.current is None


@pytest.mark.parametrize(
    "call",
    [
        lambda run: list(client.jobs()),
        lambda run: run.pause(),
        lambda run: run.reset(),
    ],
)
def test_unsupported_call_fails_immediately(environment, call):
    run = client.start_workflow(code.approval, "7", id="first")
    with pytest.raises(NotImplementedError, match=r"does not support .*tocsin dev"):
        call(run)


def test_unknown_workflow_is_reported(environment):
    with pytest.raises(LookupError, match="import its module"):
        client.start_workflow("shop.unknown")


def test_start_in_a_transaction_needs_a_commit_hook(environment, application):
    with connect("session") as books:
        for name, end in (("undone", books.connection.rollback), ("kept", books.connection.commit)):
            client.start_workflow(alarm, "a", id=name, in_transaction=books.connection)
            end()
    assert environment.workflow_ids == ["kept"]
    with connect("psycopg") as books, books.connection.transaction(), pytest.raises(NotImplementedError):
        client.start_workflow(alarm, "a", id="refused", in_transaction=books.connection)


@pytest.mark.slow
def test_plugin_imports_nothing_before_its_fixture_is_used(tmp_path):
    (plugin,) = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"][
        "pytest11"
    ].values()
    (tmp_path / "test_app.py").write_text(
        "import sys\n"
        "assert not {'httpx', 'pydantic'} & sys.modules.keys()\n"
        "def test(tocsin_environment):\n"
        "    assert tocsin_environment.workflow_ids == []\n"
    )
    env = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    subprocess.run([sys.executable, "-m", "pytest", "-p", plugin], cwd=tmp_path, env=env, check=True)
