"""Resets of workflows, and the calls that a repair repeats."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from pydantic import Field
from sqlalchemy import Connection

from tocsin.errors import Problem
from tocsin.ids import RunKey
from tocsin.model.duration import Document, Flag, Whole
from tocsin.model.responses import CallsOut, RepairOut, RunOut
from tocsin.model.status import RunStatus
from tocsin.store.workflows import repair_plans, resets
from tocsin.store.workflows.consent import Consent
from tocsin.store.workflows.repair_plans import Plan, PlannedCall
from tocsin_api.http.query import MAX_INTEGER, Query
from tocsin_api.http.query import Flag as QueryFlag
from tocsin_api.http.request import KEY_PROBLEMS, Call, Operation
from tocsin_api.http.responses import ApiResponse, Json, as_json, invalid, serialize
from tocsin_api.routes.runs import run_view
from tocsin_api.routes.workflows.workflow_actions import at_run

MAX_LISTED_CALLS = 100
MAX_ERROR_CHARS = 500


class ResetBody(Document):
    """Event to reset a workflow to."""

    event: Whole | None = Field(
        None,
        ge=2,
        le=MAX_INTEGER,
        description="Number of an input in the history. The workflow continues from the state before this input. "
        "Default: after its failure, without repeating finished work; "
        "the number of the event that ended the workflow means the same.",
    )
    repeat_failed: Flag = Field(
        False,
        description="Also repeat the failed calls whose errors the code has caught, or that have one attempt.",
    )
    repeat: list[str] = Field(
        [],
        max_length=MAX_LISTED_CALLS,
        description="Functions whose finished calls run again if their arguments have changed. "
        "The repair stops before such a call of any other function.",
    )
    reason: str | None = Field(None, max_length=500, description="Free-text reason.")


class RepairQuery(Query):
    """Options of the repair."""

    repeat_failed: QueryFlag = Field(False, description="As in the body of the reset.")


class ResetOut(RepairOut, RunOut):
    """New run of a workflow, with the calls of its repair."""


def preview(call: Call) -> ApiResponse:
    """GET /workflows/{workflowId}/reset"""
    plan = _plan(call, repeats_failed=call.query_as(RepairQuery).repeat_failed)
    return as_json(serialize(RepairOut, **_lists(plan)))


def reset(call: Call) -> ApiResponse:
    """POST /workflows/{workflowId}/reset"""
    body: ResetBody = call.body
    if body.event and (body.repeat_failed or body.repeat):
        name = "repeatFailed" if body.repeat_failed else "repeat"
        raise invalid(
            f"#/{name}", "conflicting_fields", f"event and {name} are both set", "keep one of the two"
        )
    plan = Plan() if body.event else _plan(call, repeats_failed=body.repeat_failed, named=body.repeat)
    fields = _lists(plan)
    if plan.failed:
        names = ", ".join(sorted({calls["name"] for calls in fields["failed_calls"]}))
        detail = f"the repair repeats no call, although these calls have failed: {names}"
        fix = "to repeat them, reset the workflow with repeatFailed (repeat_failed=True)"
        fields["warnings"] = [
            Problem(pointer="#/repeatFailed", code="nothing_repeated", detail=detail, fix=fix)
        ]

    failed = plan.failed_requests if body.repeat_failed else {}
    consent = Consent(functions=body.repeat, repeats_failed=body.repeat_failed, failed=failed)

    def work(conn: Connection, key: RunKey) -> ApiResponse:
        new = resets.reset(conn, key, body.event, body.reason, consent=consent)
        return as_json(
            run_view(call.read_run(conn, new), ResetOut, **fields), 202, {"location": f"/v1/workflows/{new}"}
        )

    return at_run(call, work, call.idempotent)


def _plan(call: Call, *, repeats_failed: bool, named: Sequence[str] = ()) -> Plan:
    """Return the plan, from transactions of its own, because children can be in other shards."""
    run = at_run(call, call.read_run, call.transaction)
    plan = repair_plans.read(call.settings.shards, run.key, repeats_failed=repeats_failed, named=named)
    if repeats_failed:
        return replace(plan, repeated=[*plan.repeated, *plan.failed], failed=[])
    return plan if run.row.status == RunStatus.FAILED else replace(plan, failed=[])


def _lists(plan: Plan) -> Json:
    return {
        "repeated_calls": _grouped(plan.repeated),
        "failed_calls": _grouped(plan.failed),
        "finished_calls": _grouped(plan.finished),
        "withheld_calls": _grouped(plan.withheld),
    }


def _grouped(calls: list[PlannedCall]) -> list[Json]:
    errors = {(call.name, call.children): call.error[:MAX_ERROR_CHARS] for call in calls if call.error}
    counts = Counter((call.name, call.children) for call in calls).most_common(MAX_LISTED_CALLS)
    return [
        serialize(CallsOut, name=name, children=children, count=count, error=errors.get((name, children)))
        for (name, children), count in counts
    ]


OPERATIONS = (
    Operation(
        "previewRepair",
        "GET",
        "/workflows/{workflow_id}/reset",
        preview,
        "List the calls that a reset without an event would repeat",
        tag="workflows",
        query=RepairQuery,
        response=RepairOut,
        problems=("not_found", "gone"),
    ),
    Operation(
        "resetWorkflow",
        "POST",
        "/workflows/{workflow_id}/reset",
        reset,
        "Continue a workflow in a new run, after its failure or from an event of its history",
        tag="workflows",
        status=202,
        request=ResetBody,
        response=ResetOut,
        problems=("not_found", "gone", "no_reset_point", "workflow_id_taken", *KEY_PROBLEMS),
        headers=("Location",),
        idempotent=True,
    ),
)
