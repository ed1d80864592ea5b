"""Detail view of a job."""

from __future__ import annotations

from collections.abc import Sequence

from tocsin_cli.views.counts import counted
from tocsin_cli.views.details import Details
from tocsin_cli.views.emit import Item, yaml_documents
from tocsin_cli.views.jobs import schedule_text, status, zone_name
from tocsin_cli.views.runs import run_table
from tocsin_cli.views.times import Clock, span


def job_details(job: Item, runs: Sequence[Item], clock: Clock, link: str) -> Details:
    """Return the view of a job with its latest runs."""
    zone = zone_name(job)
    status_text = status(job)
    levels = job.get("serviceLevel") or {}
    fields = {
        "Status": status_text[0].upper() + status_text[1:],
        "Description": job.get("description"),
        "Schedule": schedule_text(job),
        "Next run": clock.show(job.get("nextRunAt"), zone),
        "After": ", ".join((job.get("after") or {}).get("jobs", ())),
        "Timeout": job.get("timeoutSec") and span(job["timeoutSec"]),
        "Retries": f"at most {counted(job['retryPolicy']['maxAttempts'], 'attempt')}",
        "Overlap": job["concurrency"].get("overlap"),
        "Start within": levels.get("startWithinSec") and span(levels["startWithinSec"]),
        "Succeed within": levels.get("succeedWithinSec") and span(levels["succeedWithinSec"]),
        "Notify": ", ".join((job.get("notify") or {}).get("to", ())),
        "Workers": f"tier {job['tier']}, pool {job.get('pool', 'default')}",
        "Owner": job.get("owner"),
        "Labels": ", ".join(f"{key}={value}" for key, value in (job.get("labels") or {}).items()),
        "Updated": f"{clock.show(job['updatedAt'], zone)}, version {job['version']}",
        "ID": job["jobId"],
    }
    return Details(
        title=f"Job {job['name']}",
        fields=fields,
        sections={
            "Task": task_text(job["task"]),
            "Warnings": "\n".join(f"{item['detail']}; {item['fix']}" for item in job.get("warnings", ())),
            "Latest runs": run_table(clock, zone)(runs, False),
        },
        link=link,
    )


def task_text(task: Item) -> str:
    """Return a task as YAML, without the fields that have their default values."""
    from pydantic import ValidationError

    from tocsin.model.tasks.task import Task

    try:
        task = Task.model_validate(task).model_dump(mode="json", exclude_defaults=True)
    except ValidationError:  # a newer server may have fields that this version does not know
        return yaml_documents([task])
    if "http" in task:
        task["http"] = {"method": "POST"} | task["http"]
    return yaml_documents([task])
