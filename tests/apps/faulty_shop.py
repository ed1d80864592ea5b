"""The app of `canvas_shop` with its own result backend. A test can hold its tasks just before their code runs."""

from __future__ import annotations

import os

from celery import signals

from canvas_shop import app

app.conf.update(
    result_backend=os.environ["CANVAS_BACKEND"],
    result_backend_transport_options={"retry_policy": {"max_retries": 1}},
    task_send_sent_event=True,
    # After a reconnection, a pool thread would raise the prefetch count on the main thread's channel, which then hangs.
    worker_enable_prefetch_count_reduction=False,
)
store = app.store


def _execution(task):
    return f"{task.request.id} {task.request.retries} {task.name}"


@signals.task_prerun.connect(weak=False)
def begin(task, **_):
    if task.request.is_eager:
        return
    store.hincrby("executions", _execution(task))
    if not store.sadd("running", _execution(task)):
        store.sadd("concurrent", _execution(task))
    if store.exists("hold"):
        store.sadd("held", task.request.id)
        while store.exists("hold"):
            store.blpop(["release"], timeout=0.1)


@signals.task_postrun.connect(weak=False)
def end(task, **_):
    store.srem("running", _execution(task))
    store.srem("held", task.request.id)


@signals.before_task_publish.connect(weak=False)
def publish(headers, **_):
    if headers["retries"]:
        store.sadd("retried", headers["id"])
