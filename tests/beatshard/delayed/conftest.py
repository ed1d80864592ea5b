"""A node and an API on each broker, shared by the tests that kill nothing."""

from __future__ import annotations

import sys
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from time import monotonic

import pytest

from delayed.shop import make_app
from tests.support.paths import APPS
from tests.support.patience import PATIENCE
from tests.support.platform import Platform
from tests.support.processes import Process
from tocsin import Client
from tocsin.embedded import EmbeddedBroker

SIGNAL = (
    "CREATE TRIGGER say AFTER INSERT OR UPDATE ON delayed_tasks FOR EACH STATEMENT EXECUTE FUNCTION say_changed();"
    "CREATE TRIGGER say AFTER INSERT ON delayed_revocations FOR EACH STATEMENT EXECUTE FUNCTION say_changed()"
)
DAY = 86_400


class Shop:
    """A platform with the Celery apps of a team. Each instance has a queue of its own."""

    def __init__(self, platform: Platform, stack: ExitStack) -> None:
        self.platform, self.broker, self.stack = platform, platform.broker_url, stack
        self.queue = f"shop-{uuid.uuid4().hex[:8]}"
        self.client = stack.enter_context(Client(str(platform.client.base_url)))
        self.app = self.make_app()

    def make_app(self, backend=None, **options):
        app = make_app(self.broker, backend, **{"queue": self.queue, **options})
        self.stack.callback(app.close)
        return app

    def worker(self, backend=None, *, after=0, queue=None, **env) -> Process:
        """Start the team's own worker."""
        env |= {
            "SHOP_BROKER": self.broker,
            "SHOP_QUEUE": queue or self.queue,
            "PYTHONPATH": str(APPS),
            "C_FORCE_ROOT": "1",
        }
        env |= {
            "SHOP_AFTER": "" if after is None else str(after),
            **({"SHOP_BACKEND": backend} if backend else {}),
        }
        arguments = f"-m celery -A delayed.shop worker -l INFO -P solo --without-mingle -n {uuid.uuid4().hex}"
        worker = self.platform.start([sys.executable, *arguments.split()], name="shop", **env)
        self.stack.callback(worker.kill)
        return worker

    def statuses(self, task_id: str) -> list[str]:
        return [wait.status.value for wait in self.client.delayed_tasks(task_id=task_id)]

    def wait_for(self, task_id: str, *statuses: str) -> None:
        """Wait until the task has these waits, and their messages are sent unless they are still waiting."""

        def has_statuses() -> bool:
            waits = list(self.client.delayed_tasks(task_id=task_id))
            is_settled = all(wait.ended_at or wait.status in ("waiting", "sending") for wait in waits)
            return is_settled and tuple(wait.status for wait in waits) == statuses

        self.platform.wait(has_statuses)

    def take(self, count: int, queue: str | None = None, app=None) -> list:
        """Remove all messages of a queue, after at least `count` have arrived."""
        messages, deadline = [], monotonic() + PATIENCE
        with (app or self.app).connection_for_read() as connection:
            channel = connection.default_channel
            while True:
                while message := channel.basic_get(queue or self.queue, no_ack=True):
                    messages.append(channel.message_to_python(message))
                if len(messages) >= count:
                    return messages
                assert monotonic() < deadline, f"{len(messages)} of {count} messages have arrived"
                self.platform.wait_for_write(0.1)


@contextmanager
def platform_on(
    request: pytest.FixtureRequest, kind: str, database_url: str, **options
) -> Iterator[Platform]:
    """Start an API on a private broker of this kind."""
    with ExitStack() as stack:
        if kind == "redis":
            broker = stack.enter_context(EmbeddedBroker()).url
        else:
            broker = stack.enter_context(request.getfixturevalue("rabbitmq_node").vhost())
        platform = stack.enter_context(Platform(database_url, broker, **options))
        platform.database.execute(SIGNAL)
        yield platform


@pytest.fixture(scope="package", params=["rabbitmq", "redis"])
def running(request, databases, template_database) -> Iterator[Platform]:
    name = databases.create(template=template_database)
    with platform_on(request, request.param, databases.server.url_of(name)) as platform:
        platform.node()
        yield platform
    databases.drop(name)


@pytest.fixture
def shop(running) -> Iterator[Shop]:
    """Provide the shared platform, with a running node."""
    with ExitStack() as stack:
        yield Shop(running, stack)


@pytest.fixture(params=["rabbitmq", "redis"])
def own_shop(request, database_url) -> Iterator[Shop]:
    """Provide a private platform, without a node."""
    with platform_on(request, request.param, database_url) as platform, ExitStack() as stack:
        yield Shop(platform, stack)


only_rabbitmq = pytest.mark.parametrize("running", ["rabbitmq"], indirect=True)
only_redis = pytest.mark.parametrize("running", ["redis"], indirect=True)
