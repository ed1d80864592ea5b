"""Warnings about the options of a workflow's start. The client imports this without the models."""

from __future__ import annotations

from tocsin.errors import Problem


def unused_id_rules(workflow_id: object, if_running: object, if_ended: object) -> list[Problem]:
    """Return a warning for each rule about the reuse of an ID that does not take effect."""
    if workflow_id and (if_running, if_ended) == ("terminate", "refuse"):
        detail = (
            "ifEnded: refuse does not prevent a second run, because `terminate`"
            " replaces a running workflow by one with new idempotency keys"
        )
        fix = "set ifRunning to use or fail if the work must happen once"
        return [Problem(pointer="#/ifEnded", code="no_effect", detail=detail, fix=fix)]
    rules = (("ifRunning", if_running, ("use", "terminate")), ("ifEnded", if_ended, ("failed", "refuse")))
    return [
        Problem(
            pointer=f"#/{name}",
            code="no_effect",
            detail=f"{name}: {value} has no effect without an ID, because each start then gets a new one",
            fix="give the workflow an ID, such as order-7",
        )
        for name, value, values_with_effect in rules
        if not workflow_id and value in values_with_effect
    ]


def other_function(requested: str, running: str) -> list[Problem]:
    """Return a warning if `ifRunning: use` has found a workflow of another function."""
    detail = f"{requested} was not started, because {running} is running with this ID"
    warning = Problem(pointer="#/workflow", code="no_effect", detail=detail, fix="choose another ID")
    return [] if requested == running else [warning]
