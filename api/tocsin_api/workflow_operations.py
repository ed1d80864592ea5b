"""Workflow operations of the table in `operations`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from tocsin_api.routes import common_models as m
from tocsin_api.routes import workflow_list
from tocsin_api.routes import workflow_timeline as timeline
from tocsin_api.routes import workflows as workflow
from tocsin_api.routes.common_queries import WaitQuery

KEYED = ("key_in_flight", "key_reused", "bad_header")  # problems of requests with an Idempotency-Key


def add_workflows(add: Callable[..., None]) -> None:
    tag: dict[str, Any] = {"tag": "workflows"}
    path = "/workflows/{workflow_id}"
    add(
        "startWorkflow", "POST", "/workflows", workflow.start, "Start a workflow", **tag, status=201, also=200,
        request=workflow.StartBody, response=workflow.StartedOut, problems=("workflow_id_taken", *KEYED),
        headers=("Location",), keyed=True,
    )  # fmt: skip
    add(
        "listWorkflows", "GET", "/workflows", workflow_list.index, "List workflows, newest first", **tag,
        query=workflow_list.WorkflowQuery, response=workflow_list.WorkflowPage, problems=("bad_cursor", "not_found"),
        headers=("Link",),
    )  # fmt: skip
    add(
        "getWorkflow", "GET", path, workflow.read, "Get the run of a workflow with its result", **tag,
        query=WaitQuery, response=m.RunOut, problems=("not_found", "gone"), waits=True,
    )  # fmt: skip
    add(
        "getWorkflowHistory", "GET", f"{path}/history", workflow.history, "Get the history of a workflow",
        **tag, query=workflow.HistoryQuery, response=workflow.HistoryPage, problems=("not_found", "gone"),
    )  # fmt: skip
    add(
        "getWorkflowTimeline", "GET", f"{path}/timeline", timeline.read, "Get the activities of a workflow over time",
        **tag, query=timeline.TimelineQuery, response=timeline.TimelineOut, problems=("not_found", "gone"),
    )  # fmt: skip
    _add_messages(add, tag, path)


def _add_messages(add: Callable[..., None], tag: dict[str, Any], path: str) -> None:
    for name, handler, summary, body, conflicts in (
        ("signal", workflow.signal, "Send a signal to a workflow", workflow.MessageBody, "workflow_ended"),
        (
            "cancel",
            workflow.cancel,
            "Request cancellation of a workflow; its code may clean up first",
            m.ReasonBody,
            "workflow_ended",
        ),
        ("terminate", workflow.terminate, "Terminate a workflow immediately", m.ReasonBody, "run_final"),
        ("pause", workflow.pause, "Pause a workflow", m.ReasonBody, "workflow_ended"),
        ("resume", workflow.resume, "Resume a paused workflow", m.EmptyBody, "workflow_not_paused"),
        (
            "reset",
            workflow.reset,
            "Continue a workflow in a new run, after its failure or from an event of its history",
            workflow.ResetBody,
            "no_reset_point workflow_id_taken",
        ),
    ):
        add(
            f"{name}Workflow", "POST", f"{path}/{name}", handler, summary, **tag, status=202, request=body,
            response=m.RunOut, problems=("not_found", "gone", *conflicts.split(), *KEYED), headers=("Location",),
            keyed=True,
        )  # fmt: skip
    for name, handler, summary, body in (
        ("query", workflow.query, "Query the state of a workflow", workflow.MessageBody),
        ("update", workflow.update, "Send an update to a workflow", workflow.UpdateBody),
    ):
        add(
            f"{name}Workflow", "POST", f"{path}/{name}", handler, summary, **tag, status=202,
            request=body, response=workflow.AskedOut,
            problems=("not_found", "gone", "workflow_ended", *KEYED), headers=("Location",), keyed=True,
        )  # fmt: skip
    add(
        "getWorkflowAnswer", "GET", f"{path}/answers/{{answer_id}}", workflow.reply,
        "Get the answer to a query or an update",
        **tag, query=WaitQuery, response=workflow.ReplyOut, problems=("not_found", "gone", "workflow_ended"),
        waits=True,
    )  # fmt: skip
