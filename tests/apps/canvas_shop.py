"""Monitored Celery app whose tasks record each execution in Redis, and generated canvases of these tasks."""

from __future__ import annotations

import ctypes
import os
import pickle
import random
from contextvars import ContextVar
from datetime import UTC, date, datetime, time
from decimal import Decimal
from itertools import pairwise
from uuid import UUID

import celery.result
import redis
from celery import Celery, Task, chain, chord, group, signals
from celery.exceptions import Ignore, Reject
from celery.result import EagerResult
from kombu.serialization import register

import monitors
import tocsin_tasks

QUEUES = ("default", "billing", "gpu", "mail")
VALUES = (
    None, True, 0, -7, 2**70, 1.5, 1e22, -0.0, float("inf"), float("nan"), "", "123", "null", '{"a": 1}', "é 🙂", "${secret:x}",
    "{{ nominalDate }}", [], {}, {"zebra": 1, "b": [2], "aa": None}, {1: 2}, (1, "2"), Decimal("9.90"), UUID(int=7), b"text",
    b"\xff\xfe", date(2027, 1, 2), time(3, 4), datetime(2027, 1, 2, 3, 4, tzinfo=UTC), {"at": [date(2027, 1, 2)]},
)  # fmt: skip
RESULTS = (*VALUES, "a\0b", {"tocsin/celery": ["decimal", "1"]})


TENANT, REGION = ContextVar("tenant", default="public"), ContextVar("region", default="eu")
# A project's own name for pickle, usually with a signature around it.
register("sealed", pickle.dumps, pickle.loads, content_type="application/x-sealed", content_encoding="binary")


class RegionalTask(Task):
    """Base class that passes the caller's region on, as the signal handlers of the app pass the tenant."""

    def apply_async(self, args=None, kwargs=None, headers=None, **options):
        return super().apply_async(
            args, kwargs, headers={**(headers or {}), "region": REGION.get()}, **options
        )

    def __call__(self, *args, **kwargs):
        token = REGION.set(self.request.get("region") or "eu")
        try:
            return self.run(*args, **kwargs)
        finally:
            REGION.reset(token)


class LockedTask(Task):
    """Base class that sends nothing, as celery-once does while its lock is held."""

    def apply_async(self, *args, **options):
        return EagerResult(None, None, "REJECTED")


class SingletonTask(Task):
    """Base class that holds a lock from sending to the end of the task, as celery-singleton does."""

    def apply_async(self, args=None, kwargs=None, task_id=None, **options):
        if self.app.store.set("singleton", task_id, nx=True):
            return super().apply_async(args, kwargs, task_id=task_id, **options)
        return self.AsyncResult(self.app.store.get("singleton").decode())

    def release_lock(self, *_, **__):
        self.app.store.delete("singleton")

    singleton_config = None
    on_success = release_lock

    def on_failure(self, *_):
        self.app.store.rpush("singleton-failures", 1)


VARIANTS = {
    "sealed": {"serializer": "sealed"},
    "pickled": {"serializer": "pickle", "compression": "zlib"},
    "regional": {"base": RegionalTask},
    "expiring": {"expires": 3600},
    "limited": {"rate_limit": "50/s"},
    "slow": {"rate_limit": "1/s"},
    "late_ack": {"acks_late": True, "track_started": True},
}


class DeclinedError(Exception):
    pass


def make_app(broker: str, redis_url: str) -> Celery:
    app = Celery("canvas_shop", broker=broker, backend=redis_url, set_as_current=False)
    app.conf.update(
        task_default_queue="default",
        task_routes={"bill": {"queue": "billing"}},
        task_allow_error_cb_on_chord_header=True,
        accept_content=["json", "pickle", "application/x-sealed"],
    )
    store = app.store = redis.Redis.from_url(redis_url)

    def task(function, **options):
        return app.task(name=function.__name__, bind=True, shared=False, **options)(function)

    def record(self, case, *values):
        request = self.request
        queue = (request.delivery_info or {}).get("routing_key")
        context = (TENANT.get(), REGION.get(), request.get("campaign"))
        place = (
            len(request.chain or ()),
            bool(request.chord),
            bool(request.parent_id),
            bool(request.expires),
        )
        store.rpush(case, repr((self.name, queue, context, request.timelimit, place, values)))

    @task
    def echo(self, *args, case, label=0):
        record(self, case, label, *args)
        return args[0] if len(args) == 1 else args

    def variant(self, *args, case, label=0):
        record(self, case, label, *args)
        return label

    for name, options in VARIANTS.items():
        app.task(name=name, bind=True, shared=False, **options)(variant)

    @app.task(name="notify", bind=True, shared=False, ignore_result=True)
    def notify(self, *args, case, label=0):
        record(self, case, label, *args)
        return item.delay(case, label)

    @task
    def stop(self, *args, case, label=0):
        record(self, case, label, *args)
        self.request.chain = None

    @task
    def grow(self, *args, case, label=0):
        record(self, case, label, *args)
        self.add_to_chord(echo.s(label, case=case))
        return label

    @task
    def forward(self, *, case):
        """Send another task with the same headers, and end after that one."""
        audit = item.apply_async((case, "audit"), headers=self.request.headers)
        audit.get(disable_sync_subtasks=False)
        return "forwarded"

    @task
    def postpone(self, seconds, *, case):
        if not self.request.retries:
            raise self.retry(countdown=seconds)
        record(self, case)
        return "late"

    @task
    def fragile(self, label, *, case):
        record(self, case, label)
        if not store.exists(f"{case}-fixed"):
            raise DeclinedError(label)
        return label if isinstance(label, int) else None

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
    def incompressible(self, size, *, case):
        record(self, case)
        return os.urandom(size).hex()

    @task
    def gated(self, *, case, stops=False):
        record(self, case)
        while not store.blpop([f"{case}-gate"], timeout=1):
            pass
        if stops:
            self.request.chain = None
        return "done"

    def gated_late_ack(self, *, case):
        return gated(case=case)

    task(gated_late_ack, acks_late=True)

    def locked(self, *args, case):
        record(self, case)

    task(locked, base=LockedTask)

    def singleton(self, *, case):
        record(self, case)

    task(singleton, base=SingletonTask)

    @task
    def throttled(self, *, case):
        record(self, case)
        if store.llen(case) < 3:
            self.request.retries -= 1  # so that the wait does not count
            raise self.retry(countdown=0)

    @task
    def quiet_retry(self, *, case):
        record(self, case)
        if not self.request.retries:
            self.retry(countdown=1, throw=False)
        return self.request.retries

    @task
    def hold_gil(self, *, case):
        record(self, case)
        ctypes.PyDLL(None).pause()

    def circle(self):
        """Keep the queue busy."""
        self.delay()
        store.blpop(["circle-gate"], timeout=0.1)

    task(circle, ignore_result=True)

    def insist(self, *, case):
        record(self, case)
        raise DeclinedError

    task(insist, autoretry_for=(DeclinedError,), retry_kwargs={"max_retries": 2, "countdown": 0})

    def reject(self, *, case):
        record(self, case)
        raise Reject("bad input")

    task(reject, autoretry_for=(Exception,), retry_kwargs={"max_retries": 1, "countdown": 0})

    def gated_retry(self, *, case):
        gated(case=case)
        if not self.request.retries:
            raise self.retry(countdown=0)

    task(gated_retry, acks_late=True)

    @task
    def gated_replace(self, *, case):
        """Become the canvas that the case names."""
        gated(case=case)
        first, second, third = (echo.si(number, case=f"{case}-replacement") for number in range(3))
        canvases = {"task": first, "chain": first | second, "chord": chord([first, second], third)}
        return self.replace(canvases[case])

    @app.task(name="errback", shared=False)
    def errback(request, error, traceback, *, case):
        facts = (request.task, request.args, error.args) if isinstance(error, DeclinedError) else ()
        store.rpush(case, repr(("errback", type(error).__name__, *facts)))

    def published(sender, headers, **_):
        headers.setdefault("tenant", TENANT.get())
        store.incr("unfinished")  # the number of messages that were sent and have not ended

    def begun(task, **_):
        TENANT.set(task.request.get("tenant") or "public")

    def ended(task, **_):
        store.decr("unfinished", int(task.name not in ("tocsin.chord", "tocsin.failure")))

    # The app keeps the receivers alive.
    app.receivers = {
        signals.before_task_publish: published,
        signals.task_prerun: begun,
        signals.task_postrun: ended,
    }
    for signal, receiver in app.receivers.items():
        signal.connect(receiver)
    return app if "CANVAS_NO_HOOK" in os.environ else tocsin_tasks.track(app)


class Generator:
    """Source of one canvas. Two generators with the same seed differ only in `case`, the key of the records."""

    def __init__(self, app: Celery, seed: int, case: str, *, has_ordinary_tasks: bool = True) -> None:
        """Ordinary tasks are those that a task sends with `delay`, which are not durable."""
        self._app, self._random, self._case = app, random.Random(seed), case
        self._first_task = "notify" if has_ordinary_tasks else "echo"

    def canvas(self):
        """Return the canvas, and set the context in which it is to be started."""
        TENANT.set(self._random.choice(("public", "globex")))
        REGION.set(self._random.choice(("eu", "us")))
        if self._random.random() < 0.1:
            first, second, third = (self._signature(name) for name in (self._first_task, "echo", "grow"))
            return self._random.choice(
                (first | second.set(immutable=True), chord([third], second, app=self._app))
            )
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
            steps.append(self._task() if ends_with_task else self._step(depth - 1))
            # After two groups, Celery runs each further step once for each member, and any of these results counts.
            ends = (
                n + 2
                for n, pair in enumerate(pairwise(steps))
                if all(isinstance(step, group) for step in pair)
            )
            steps = steps[: next(ends, None)]
            part = chain(*steps[:-1], self._task() if ends_with_task else steps[-1])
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
        if tasks[-1].task == "ignore":  # after Reject, Celery sends the errbacks from its main process
            TENANT.set("public")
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
        variant = self._random.choice([name for name in VARIANTS if name != "slow"])
        name = self._random.choices(("echo", "bill", "second_try", "become", variant), (6, 5, 1, 1, 6))[0]
        signature = self._signature(name).set(immutable=self._random.random() < 0.15)
        if self._random.random() < 0.1:
            signature.link(self._signature("echo"))
        return self._with_options(signature)

    def _with_options(self, signature):
        options = {
            "queue": self._random.choice(QUEUES),
            "countdown": 0.05,
            "headers": {"campaign": "spring"},
            "time_limit": 600.5,
            "expires": 3600,
        }
        return signature.set(
            **{name: value for name, value in options.items() if self._random.random() < 0.12}
        )


if "CANVAS_REDIS" in os.environ:
    if "CANVAS_TWO_PACKAGES" in os.environ:
        import tocsin_track

        tocsin_track.track(Celery("library", set_as_current=False))
    app = make_app(
        os.environ.get("CANVAS_BROKER", os.environ["TOCSIN_BROKER_URL"]), os.environ["CANVAS_REDIS"]
    )
    if start_method := os.environ.get("CANVAS_START_METHOD"):
        app.conf.update(worker_pool_start_method=start_method, worker_proc_alive_timeout=240)
    if "CANVAS_ALLOWS_JOINS" in os.environ:
        # Celery's threads share the flag of `allow_join_result`, so one chord's end can fail the join of another.
        celery.result.assert_will_not_block = lambda: None
    if "CANVAS_NO_MONITORS" not in os.environ:
        monitors.switch_on()
    app.set_default()
