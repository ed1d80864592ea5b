"""A function, a Celery task and a workflow that execute a shell script, for the conformance suite."""

import os

from celery import Celery

from shell_scripts import digest, execute
from tocsin import ActivityError, activity, job, workflow
from tocsin_tasks import track

app = track(Celery("scripts", broker=os.environ.get("TOCSIN_BROKER_URL"), set_as_current=False))
app.conf.update(task_default_queue="scripts", broker_connection_retry_on_startup=True)


@job(args=["true", ""])
def function(script, text):
    print("a line of the log")
    return execute(script, text)


@app.task(name="script")
def celery_task(script, text):
    return execute(script, text)


@activity(max_attempts=1)
def script_activity(script, text):
    return execute(script, text)


@workflow(name="script")
async def script_workflow(script, text):
    return await script_activity(script, text)


@workflow(name="result")
async def result(task):
    """Return what a workflow receives from the task."""
    try:
        if "workflow" in task:
            return digest(await script_activity(*task["workflow"]["args"]))
        return digest(await workflow.task(**task, options={"timeout": "10m"}))
    except ActivityError as error:
        return {"error": str(error)}
