"""Tasks that print their queue."""

from celery import shared_task


def _print(task, value):
    print(f"ran {task.name} in {task.request.delivery_info['routing_key']}: {value!r}")
    return value


invoice = shared_task(name=f"{__name__}.invoice", bind=True)(_print)
note = shared_task(name=f"{__name__}.note", bind=True)(_print)
