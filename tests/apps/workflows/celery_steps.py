"""Workflow whose steps are the Celery tasks of `canvas_shop`."""

from decimal import Decimal

from canvas_shop import app
from tocsin import ActivityError, activity, workflow

echo, decline = app.tasks["echo"], app.tasks["decline"]


@activity(max_attempts=1, timeout="10m")
def wait_for_task() -> str:
    return echo.delay("from an activity", case="steps").get()


@workflow
async def checkout() -> list:
    price = await workflow.task(celery=echo.s(Decimal("9.90"), case="steps"))
    by_name = {"name": "echo", "args": ["123"], "kwargs": {"case": "steps"}, "completion": "callback"}
    text = await workflow.task(celery=by_name)
    try:
        await workflow.task(celery=decline.s(case="steps"), options={"max_attempts": 1})
    except ActivityError as error:
        failure = [error.activity, error.type]
    return [repr(price), text, failure, await wait_for_task()]
