"""Celery app whose tasks record each execution in Redis, and generated canvases of these tasks."""

from __future__ import annotations

import os
import random
from datetime import UTC, date, datetime, time
from decimal import Decimal
from uuid import UUID

import redis
from celery import Celery, chain, chord, group, signals
from celery.exceptions import Ignore, Reject

import tocsin_tasks

QUEUES = ("default", "billing", "gpu", "mail")
VALUES = (
    None, True, 0, -7, 2**70, 1.5, 1e22, -0.0, float("inf"), float("nan"), "", "123", "null", '{"a": 1}', "é 🙂", "${secret:x}",
    "{{ nominalDate }}", [], {}, {"zebra": 1, "b": [2], "aa": None}, {1: 2}, (1, "2"), Decimal("9.90"), UUID(int=7), b"text",
    b"\xff\xfe", date(2027, 1, 2), time(3, 4), datetime(2027, 1, 2, 3, 4, tzinfo=UTC), {"at": [date(2027, 1, 2)]},
)  # fmt: skip
RESULTS = (*VALUES, "a\0b", {"tocsin/celery": ["decimal", "1"]})


class DeclinedError(Exception):
    pass


def make_app(broker: str, redis_url: str) -> Celery:
    app = Celery("canvas_shop", broker=broker, backend=redis_url, set_as_current=False)
    app.conf.update(
        task_default_queue="default",
        task_routes={"bill": {"queue": "billing"}},
        task_allow_error_cb_on_chord_header=True,
    )
    store = app.store = redis.Redis.from_url(redis_url)

    def task(function, **options):
        return app.task(name=function.__name__, bind=True, shared=False, **options)(function)

    def record(self, case, *values):
        request = self.request
        queue = (request.delivery_info or {}).get("routing_key")
        store.rpush(
            case, repr((self.name, queue, (request.headers or {}).get("tenant"), request.timelimit, values))
        )

    @task
    def echo(self, *args, case, label=0):
        record(self, case, label, *args)
        return args[0] if len(args) == 1 else args

    @task
    def bill(self, *args, case, label=0):
        record(self, case, label, *args)
        return RESULTS[label % len(RESULTS)]

    @task
    def decline(self, *args, case, label=0):
        record(self, case, label, *args)
        raise DeclinedError(Decimal("9.90"))

    @task
    def ignore(self, *args, case, label=0):
        record(self, case, label, *args)
        raise Ignore if label % 2 else Reject(requeue=False)

    def second_try(self, *args, case, label=0):
        record(self, case, label, *args)
        if not self.request.retries:
            raise self.retry(countdown=0)
        # Celery stores RETRY after it has sent the retry, and that write could replace this result.
        store.blpop([f"retried-{self.request.id}"])
        return label

    task(second_try, on_retry=lambda self, error, task_id, *_: store.rpush(f"retried-{task_id}", 1))

    @task
    def become(self, *args, case, label=0):
        record(self, case, label, *args)
        first, second, third = (echo.s(number, case=case, label=label) for number in range(3))
        return self.replace(
            (first, first | second | third, group(first, second), chord([first, second], third))[label % 4]
        )

    @task
    def item(self, case, value):
        record(self, case, value)
        return value

    @task
    def rows(self, count, *, case):
        record(self, case)
        return [{"mail": f"customer{number}@example.com", "id": number} for number in range(count)]

    @task
    def gated(self, *, case):
        record(self, case)
        store.blpop([f"{case}-gate"])
        return "done"

    @app.task(name="errback", shared=False)
    def errback(request, error, traceback, *, case):
        facts = (request.task, request.args, error.args) if isinstance(error, DeclinedError) else ()
        store.rpush(case, repr(("errback", type(error).__name__, *facts)))

    # The number of messages that were sent and have not ended. The app keeps the receivers alive.
    app.receivers = (lambda **_: store.incr("unfinished"), lambda **_: store.decr("unfinished"))
    signals.before_task_publish.connect(app.receivers[0])
    signals.task_postrun.connect(app.receivers[1])
    return app


class Generator:
    """Source of one canvas. Two generators with the same seed differ only in `case`, the key of the records."""

    def __init__(self, app: Celery, seed: int, case: str) -> None:
        self._app, self._random, self._case = app, random.Random(seed), case

    def canvas(self):
        if self._random.random() < 0.06:
            items = [(self._case, value) for value in self._random.sample(VALUES, 5)]
            task = self._app.tasks["item"]
            return self._random.choice(
                (task.chunks(items, 2), task.starmap(items), task.chunks(items, 2).group() | self._task())
            )
        return self._failing() if self._random.random() < 0.25 else self._part(2)

    def _part(self, depth: int, *, ends_with_task: bool = False):
        """Return a task, or a chain, group or chord of this depth."""
        kind = (
            self._random.choice(("task", "chain", "chain", "chord", *(() if ends_with_task else ("group",))))
            if depth
            else "task"
        )
        count = range(self._random.randint(1, 3))
        if kind == "chain":
            steps = [self._step(depth - 1) for _ in count]
            part = chain(*steps, self._task() if ends_with_task else self._step(depth - 1))
        elif kind == "group":
            part = group([self._part(depth - 1) for _ in count], app=self._app)
        elif kind == "chord":
            header = [self._part(depth - 1) for _ in count]
            part = chord(header, self._part(depth - 1, ends_with_task=True), app=self._app)
        else:
            return self._task()
        return self._with_options(part) if depth == 2 else part

    def _step(self, depth: int):
        if self._random.random() < 0.25:
            return group([self._task() for _ in range(self._random.randint(1, 3))], app=self._app)
        return self._part(depth, ends_with_task=True)

    def _failing(self):
        tasks = [
            self._signature(name)
            for name in ("echo", "bill", self._random.choice(("decline", "decline", "ignore")))
        ]
        self._random.shuffle(tasks)
        kind = self._random.choice((chain, group, chord))
        errback = self._app.signature("errback", kwargs={"case": self._case})
        errback = self._random.choice((errback, self._signature("echo").set(immutable=True)))
        if kind is chord:
            return chord(tasks[:2], tasks[2].on_error(errback), app=self._app)
        return kind(tasks).on_error(errback)

    def _signature(self, name: str):
        args = self._random.sample(VALUES, self._random.randint(0, 1))
        return self._app.tasks[name].s(*args, case=self._case, label=self._random.randrange(1000))

    def _task(self):
        name = self._random.choices(("echo", "bill", "second_try", "become"), (8, 6, 1, 1))[0]
        signature = self._signature(name).set(immutable=self._random.random() < 0.15)
        if self._random.random() < 0.1:
            signature.link(self._signature("echo"))
        return self._with_options(signature)

    def _with_options(self, signature):
        options = {
            "queue": self._random.choice(QUEUES),
            "countdown": 0.05,
            "headers": {"tenant": "acme"},
            "time_limit": 600.5,
            "expires": 3600,
        }
        return signature.set(
            **{name: value for name, value in options.items() if self._random.random() < 0.12}
        )


if "CANVAS_REDIS" in os.environ:
    app = tocsin_tasks.track(make_app(os.environ["TOCSIN_BROKER_URL"], os.environ["CANVAS_REDIS"]))
    app.set_default()
