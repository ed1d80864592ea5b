"""Workflow whose steps are the Celery tasks of `canvas_shop`."""

import os
from decimal import Decimal
from pathlib import Path

from canvas_shop import TENANT, app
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
    TENANT.set("acme")
    await workflow.task(celery=app.tasks["sealed"].s({7: (1, 2)}, case="context"))
    return [repr(price), text, failure, await wait_for_task()]


@workflow
async def two_steps(case: str) -> str:
    return await workflow.task(
        celery=echo.s(await workflow.task(celery=app.tasks["gated"].s(case=case)), case=case)
    )


UPLOAD = Path(os.environ.get("UPLOAD_PATH", ""))


@workflow
async def upload() -> None:
    await workflow.task(celery=app.tasks["sealed"].s(Path("kept.pdf"), case="upload"))
    signature = app.tasks["fragile"].s(UPLOAD, case="upload").set(serializer="sealed")
    await workflow.task(celery=signature, options={"max_attempts": 1})
