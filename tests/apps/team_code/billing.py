"""Code that only the team billing may execute. Each piece writes to the ledger of its argument."""

import os

from celery import Celery

from tocsin import activity, job, workflow
from workflows.effects import Ledger

app = Celery("billing", broker=os.environ.get("TOCSIN_BROKER_URL"), set_as_current=False)
app.conf.task_default_queue = "billing"


@app.task(name="billing.charge", shared=False)
def charge(tag):
    """No Celery worker runs: the test reads the queue."""


@job(args=["unused"])
def export(tag):
    Ledger(tag).add("function")


@activity(name="billing.read")
def read(tag):
    Ledger(tag).add("activity")


@workflow(name="billing.statement")
async def statement(tag):
    await read(tag)
