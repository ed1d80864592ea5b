"""Code of the team shop, whose workflows call what their caller names."""

import os

from celery import Celery

from tocsin import activity, workflow

app = Celery("shop", broker=os.environ.get("TOCSIN_BROKER_URL"), set_as_current=False)
app.conf.task_default_queue = "shop"


@app.task(name="shop.mail", shared=False)
def mail(tag):
    """No Celery worker runs."""


@workflow(name="call")
async def call(way, tag):
    match way:
        case "activity":
            await activity.named("billing.read").with_options(pool="billing")(tag)
        case "child":
            await workflow.named("billing.statement").with_options(pool="billing").child(tag)
        case "child with an ID":
            await (
                workflow.named("billing.statement")
                .with_options(pool="billing", workflow_id=f"child-{tag}")
                .child(tag)
            )
        case "function":
            task = {"name": "team_code.billing.export", "args": [tag]}
            await workflow.task(function=task, options={"pool": "billing"})
        case "signature":
            await workflow.task(celery=app.signature("billing.charge", [tag], queue="billing"))
