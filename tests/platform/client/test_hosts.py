"""In each kind of server and behind each kind of gateway, every caller receives the response to its own request."""

from __future__ import annotations

import gc
import json
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from uuid import uuid4

import httpx
import pytest
from celery import Celery

from tests.support.nginx import reverse_proxy
from tests.support.paths import APPS
from tests.support.patience import PATIENCE
from tests.support.platform import Platform
from tests.support.processes import Process
from tests.support.tinyproxy import forward_proxy
from tocsin.embedded import EmbeddedBroker

pytestmark = [pytest.mark.slow, pytest.mark.gate]


@pytest.fixture(scope="module")
def api(databases, template_database) -> Iterator[Platform]:
    name = databases.create(template=template_database)
    with EmbeddedBroker() as broker, Platform(databases.server.url_of(name), broker.url) as platform:
        yield platform
    databases.drop(name)


@pytest.fixture(params=["direct", "traced behind a proxy and a load balancer"])
def env(request, api) -> Iterator[dict[str, str]]:
    env = {
        "PYTHONPATH": str(APPS),
        "GUEST_BROKER": api.broker_url,
        "TOCSIN_API_URL": str(api.client.base_url),
    }
    if request.param == "direct":
        yield env
        return
    with ExitStack() as stack:
        cookie = 'add_header Set-Cookie "route=a; Path=/";'
        url = stack.enter_context(reverse_proxy(api.client.base_url.port, cookie))
        proxy, proxy_url = stack.enter_context(forward_proxy())
        # The client reaches only the usual names of this machine without the proxy.
        env |= {"TOCSIN_API_URL": url.replace("127.0.0.1", "127.1"), "GUEST_TRACING": "1"}
        yield env | {"http_proxy": proxy_url, "no_proxy": "localhost,fd00::/8,[::1]"}
        assert "POST http://127.1:" in proxy.text()


@pytest.fixture
def names() -> list[str]:
    return [uuid4().hex for _ in range(24)]


@pytest.mark.ci_cases("direct-sync", "traced behind a proxy and a load balancer-gevent")
@pytest.mark.parametrize("worker_class", ["sync", "gevent"])
def test_gunicorn_with_preload(env, names, worker_class):
    options = (
        f"--preload --workers 3 --worker-class {worker_class} --bind 127.0.0.1:0 --timeout 0 guest_app:web"
    )
    with Process([sys.executable, "-m", "gunicorn", *options.split()], env=env) as gunicorn:
        url = gunicorn.wait_for_line(r"Listening at: (\S+)")[1]
        gunicorn.wait_for_line("Booting worker", skip=2)
        with (
            httpx.Client(base_url=url, timeout=PATIENCE, trust_env=False) as http,
            ThreadPoolExecutor(8) as pool,
        ):
            assert [response.text for response in pool.map(http.get, names)] == names, gunicorn.text()
        gunicorn.kill()


def test_prefork_pool_of_celery(env, names):
    options = "-A guest_app worker --concurrency 3 --without-mingle --without-gossip"
    with (
        Celery(broker=env["GUEST_BROKER"], backend=env["GUEST_BROKER"], set_as_current=False) as app,
        Process(
            [sys.executable, "-m", "celery", *options.split()], env=env | {"C_FORCE_ROOT": "1"}
        ) as worker,
    ):
        results = [app.send_task("start", [name]) for name in names]
        assert [result.get(PATIENCE) for result in results] == names
        worker.kill()
    # In Celery 5.3 the finalizer of each result tries for 20 s to reach a Redis that has stopped.
    del results
    gc.collect()


@pytest.mark.ci_cases("direct-asyncio", "traced behind a proxy and a load balancer-threads")
@pytest.mark.parametrize("host", ["threads", "asyncio"])
def test_one_process(env, names, host):
    with Process([sys.executable, APPS / "guest_app.py", host, *names], env=env) as program:
        assert program.wait() == 0, program.text()
        assert json.loads(program.text("stdout")) == names
