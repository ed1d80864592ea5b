"""Generated canvases of a monitored app have the results and the executions that they have with stock Celery."""

from __future__ import annotations

import socket
from contextlib import ExitStack
from contextvars import copy_context

import pytest

from canvas_shop import Generator
from tests.e2e.celery_shop import APP, Shop
from tests.support.paths import APPS
from tests.support.patience import PATIENCE, eventually
from tests.support.tools import cached, install_packages
from tocsin.client import WorkflowFailedError

pytestmark = pytest.mark.slow
POOLS = {
    "forked": ("-c 3", {}),
    "spawned": ("-c 2", {"CANVAS_START_METHOD": "spawn"}),
    "threads": ("-c 3 -P threads", {"CANVAS_ALLOWS_JOINS": "1"}),
    "gevent": ("-c 10 -P gevent", {}),
}


@pytest.fixture
def shop(shared_platform):
    with ExitStack() as stack:
        yield Shop(shared_platform, stack)


def stock_outcome(result):
    """Read the stored result. `get` would wait forever for the steps after an ignored task."""
    if hasattr(result, "results"):
        return [stock_outcome(member) for member in result.results]
    if not result.successful():
        raise WorkflowFailedError("stock", "failed", None, None, None)
    return result.result


def outcome(function, *args):
    try:
        return repr(function(*args))
    except WorkflowFailedError:
        return "failed"


def compare(shop, seeds, monkeypatch):
    monkeypatch.setattr("celery._state._tls.current_app", shop.app)
    # Nothing waits for a result, so no subscription is needed that would outlive the server.
    monkeypatch.setattr(shop.app.backend.result_consumer, "consume_from", lambda task_id: None)
    stock, runs = {}, {}

    def start(seed):
        runs[seed] = shop.start(Generator(shop.app, seed, f"durable-{seed}").canvas(), max_attempts=1)
        stock[seed] = Generator(shop.app, seed, f"stock-{seed}").canvas().apply_async()

    for seed in seeds:
        copy_context().run(start, seed)
    outcomes = {seed: outcome(run.result, PATIENCE) for seed, run in runs.items()}
    eventually(lambda: shop.app.store.get("unfinished") == b"0")
    differences = []
    for seed in runs:
        expected = outcome(stock_outcome, stock[seed])
        stock_executions, executions = (shop.executions(f"{side}-{seed}") for side in ("stock", "durable"))
        assert stock_executions
        if (expected, stock_executions) != (outcomes[seed], executions):
            differences.append(
                f"{seed}: {copy_context().run(Generator(shop.app, seed, '').canvas)}\n  stock: {expected} {list(stock_executions - executions)}\n"
                f"  durable: {outcomes[seed]} {list(executions - stock_executions)} {runs[seed].wait().error}"
            )
    if differences:
        pytest.fail("\n".join(differences))


def compare_in_pool(shop, pool, first, count, monkeypatch):
    (options, env), first = POOLS[pool], first + list(POOLS).index(pool) * count
    shop.worker(**APP)
    with shop.celery_worker(options, **env):
        compare(shop, range(first, first + count), monkeypatch)


@pytest.mark.gate
@pytest.mark.ci_cases("forked")
@pytest.mark.parametrize("pool", POOLS)
def test_generated_canvases_agree_with_stock_celery(shop, pool, monkeypatch):
    compare_in_pool(shop, pool, 0, 6, monkeypatch)


@pytest.mark.parametrize("pool", POOLS)
def test_further_canvases_agree_with_stock_celery(shop, pool, search_seed, monkeypatch):
    compare_in_pool(shop, pool, search_seed, 30, monkeypatch)


@pytest.mark.long
def test_generated_canvases_agree_with_datadog(shop, monkeypatch):
    packages = cached("ddtrace", lambda folder: install_packages(folder, "ddtrace"))
    # The agent's ports are bound, so that no other server gets the traces.
    with socket.socket() as agent, socket.socket(type=socket.SOCK_DGRAM) as statsd:
        for listener in (agent, statsd):
            listener.bind(("127.0.0.1", 0))
        env = {
            "PYTHONPATH": f"{APPS}:{packages}",
            "DD_TRACE_AGENT_URL": f"http://127.0.0.1:{agent.getsockname()[1]}",
            "DD_DOGSTATSD_URL": f"udp://127.0.0.1:{statsd.getsockname()[1]}",
            "DD_CELERY_DISTRIBUTED_TRACING": "true",
            "DD_INSTRUMENTATION_TELEMETRY_ENABLED": "false",
            "DD_REMOTE_CONFIGURATION_ENABLED": "false",
            "DD_CRASHTRACKING_ENABLED": "false",
        }
        shop.worker(**APP, **env)
        with shop.celery_worker(**env):
            compare(shop, range(500, 550), monkeypatch)
