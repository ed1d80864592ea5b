"""Definitions of the runs that a workflow creates, in the form of a job's definition."""

from __future__ import annotations

from datetime import timedelta
from functools import lru_cache
from typing import Any

from tocsin.model.celery_attempts import with_patched_attempts
from tocsin.model.tasks.celery_task import is_step_of_canvas
from tocsin.store.workflows.lookup import LINK
from tocsin.workflows import children, definitions
from tocsin.workflows.codec import Values, each
from tocsin.workflows.definitions import ActivityOptions
from tocsin.workflows.engine.decisions import Decisions
from tocsin.workflows.engine.readings import with_aliases
from tocsin.workflows.errors import PermanentError, class_name
from tocsin.workflows.history.event_data import Request, from_json
from tocsin.workflows.history.events import Event, Kind

WORKFLOW_TASK_SECONDS = 300  # timeout of a workflow task of a child workflow, including its local activities
_CALL = ("name", "args", "kwargs", "runId", "variants", "origin", "child")
_READ = ("args", "kwargs", "task", "id")  # fields with the values of the code
_OF_RUN = ("pool", "tier", "owner", "labels", "timeoutSec", "retryPolicy", "delaySec")
SHORTEST_LEASE = 3.0  # seconds; with less, a busy worker would lose the leases of healthy activities


def definition_of(requested: Event, parent: Decisions) -> dict[str, Any]:
    """Return the definition of an activity, a child workflow, or a task of another kind.

    Raises OutsideError for an unknown activity.
    """
    data = requested.with_arguments().data
    if "aliases" in data:
        data = from_json(
            data | with_aliases({name: part for name, part in data.items() if name in _READ}, data["aliases"])
        )
    if requested.kind is Kind.CHILD_WANTED:
        return _child(data, parent)
    if "task" in data:
        options = ActivityOptions.model_validate(data["options"])
        call: dict[str, Any] = {name: data[name] for name in ("task", "runId") if name in data}
        if is_step_of_canvas(call["task"]):
            final_errors = {"nonRetryable": [*options.non_retryable, class_name(PermanentError)]}
            call |= {"task": {"celery": call["task"]["celery"] | final_errors}, "reportsStart": True}
        definition = {**call, **_options(options, data["name"]), **_start_by(requested, options)}
        return with_patched_attempts(data["options"], definition)
    if "options" in data:
        options = ActivityOptions.model_validate(data["options"])
    else:
        options = definitions.find(definitions.activities, data["name"]).options
    activity: dict[str, Any] = {name: value for name, value in data.items() if name in _CALL}
    activity["rules"] = parent.rules.number
    # The ID of a started workflow is the name of the run's job.
    if "/" in parent.workflow_id or "@" in parent.workflow_id:
        activity["workflowId"] = parent.workflow_id
    if parent.context:
        activity["context"] = parent.context
    if options.non_retryable:
        activity["nonRetryable"] = list(options.non_retryable)
    if options.heartbeat_sec is not None:
        activity["heartbeatSec"] = options.heartbeat_sec
        # A dead worker sends no heartbeats either.
        activity["leaseSec"] = max(options.heartbeat_sec, SHORTEST_LEASE)
    return {
        "task": {"activity": activity},
        **_options(options, data["name"]),
        **_start_by(requested, options),
        # The database removes the arguments when the run ends.
        **({"recordArgs": False} if "recordArgs" in data else {}),
    }


def _child(data: Request, parent: Decisions) -> dict[str, Any]:
    options = children.options_of(data)
    fields = options.start_fields() | {"context": parent.context | options.context}
    call = {name: value for name, value in data.items() if name in _CALL}
    relation = {"onParentEnd": options.on_parent_end, "awaited": data["awaited"]}
    definition: dict[str, Any] = {"retryPolicy": {}, "timeoutSec": WORKFLOW_TASK_SECONDS, **relation}
    if options.workflow_id is not None:
        link = (
            call
            | relation
            | {"name": LINK, "parentId": parent.workflow_id, "start": fields | {"workflow": data["name"]}}
        )
        # The link passes the end of its parent on, so it must outlive the parent.
        on_parent_end = "abandon" if options.on_parent_end == "abandon" else "cancel"
        return definition | {"task": {"workflow": link}, "onParentEnd": on_parent_end}
    workflow = call | {"workflowId": children.id_of(data, parent.workflow_id)}
    workflow |= {"context": fields["context"]} if fields["context"] else {}
    limits = {"timeout": options.timeout_sec is not None, "maxAttempts": options.has_attempts}
    workflow |= {"limits": [name for name in limits if limits[name]]} if any(limits.values()) else {}
    return {
        "task": {"workflow": workflow},
        **definition,
        **({"id": options.id} if options.id else {}),
        **{name: fields[name] for name in _OF_RUN if name in fields},
        **_limit(fields.get("concurrency"), data["name"]),
    }


def _limit(concurrency: dict[str, Any] | None, name: str) -> dict[str, Any]:
    """Return the fields of a concurrency limit. Without a key it applies to the function of this name."""
    return {"gate": concurrency.get("key") or f" {name}", "concurrency": concurrency} if concurrency else {}


def _start_by(requested: Event, options: ActivityOptions) -> dict[str, str]:
    """Return the time at which the activity is cancelled if it has not started."""
    if options.schedule_to_start_sec is None:
        return {}
    return {"startBy": (requested.at + timedelta(seconds=options.schedule_to_start_sec)).isoformat()}


def sealed(definition: dict[str, Any], values: Values) -> dict[str, Any]:
    """Return the definition with encoded arguments if it calls the team's own code."""
    ((kind, task),) = definition["task"].items()
    return {
        **definition,
        "task": {kind: each(task, values.seal) if kind in ("activity", "workflow") else task},
    }


@lru_cache(maxsize=1000)
def _options(options: ActivityOptions, name: str) -> dict[str, Any]:
    """Return the options that are stored with a run."""
    document = options.model_dump(mode="json", by_alias=True)
    fields = {"retryPolicy": document["retryPolicy"], "timeoutSec": document["timeoutSec"]}
    if options.pool is not None:
        fields["pool"] = options.pool
    if options.wait_for_stop:
        fields["waitForStop"] = True
    return fields | _limit(document["concurrency"], name)
