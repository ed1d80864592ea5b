"""The monitored app of `canvas_shop`, in the test's process and in Celery workers."""

from __future__ import annotations

import sys
from collections import Counter
from contextlib import ExitStack, contextmanager
from uuid import uuid4

import monitors
from canvas_shop import QUEUES, make_app
from tests.support.paths import APPS
from tests.support.platform import Platform
from tocsin import Client, durable
from tocsin.embedded import EmbeddedBroker

APP = {"TOCSIN_CELERY_APP": "canvas_shop"}


class Shop:
    """The app on a platform without workers."""

    def __init__(self, platform: Platform, stack: ExitStack) -> None:
        self.platform, self.url = platform, str(platform.client.base_url)
        redis_url = stack.enter_context(EmbeddedBroker()).url
        self.env = {"CANVAS_REDIS": redis_url, "PYTHONPATH": str(APPS), "TOCSIN_API_URL": self.url}
        stack.enter_context(monitors.switch_on(default_integrations=False))
        self.app = stack.enter_context(make_app(platform.broker_url, redis_url))
        stack.callback(self._close_subscription)
        for signal, receiver in self.app.receivers.items():
            stack.callback(signal.disconnect, receiver)
        self.tasks, self.client = self.app.tasks, stack.enter_context(Client(self.url))

    def _close_subscription(self):
        """Keep results that are collected in a later test from unsubscribing at a server that has ended."""
        consumer = self.app.backend.result_consumer
        consumer.stop()
        consumer._pubsub = None

    @contextmanager
    def celery_worker(self, options="-c 3", queues=QUEUES, app="canvas_shop", *, waits=True, **env):
        command = f"-m celery -A {app} worker -l INFO --without-mingle --without-gossip {options}"
        arguments = [*command.split(), "-Q", ",".join(queues), "-n", f"celery@{uuid4().hex[:8]}"]
        worker = self.platform.start(
            [sys.executable, *arguments], name="celery", C_FORCE_ROOT="1", **self.env | env
        )
        try:
            if waits:
                worker.wait_for_line(r"celery@\S+ ready")
            yield worker
        except BaseException as error:
            error.add_note(worker.text()[-5000:])
            raise
        finally:
            worker.kill()

    def worker(self, **env):
        return self.platform.worker(**self.env | env)

    def start(self, signature, **options):
        return self.client.workflow(durable(signature, **options).start(server=self.url))

    def start_job(self, name, case, **fields):
        """Run a task as a tracked job, and return the run's ID."""
        task = {"celery": {"name": name, "kwargs": {"case": case}, "completion": "callback"}}
        return self.platform.trigger(self.platform.create(case, "", task=task, **fields))

    def executions(self, case):
        return Counter(record.decode() for record in self.app.store.lrange(case, 0, -1))

    def counts(self, *cases):
        return [self.app.store.llen(case) for case in cases]

    def open_gates(self, *cases):
        """Let the tasks of these cases end, and any copies of them."""
        for case in cases:
            self.app.store.rpush(f"{case}-gate", 1, 1, 1)

    def first_step(self, run):
        return self.platform.run(next(iter(self.client.workflow_timeline(run.run_id))).run_id)
