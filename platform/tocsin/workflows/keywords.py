"""Types of the keywords that set the options of a workflow. The client imports this without the models."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any, Literal, TypedDict

IfRunning = Literal["fail", "use", "terminate"]
IfEnded = Literal["start", "failed", "refuse"]
Tier = Literal["critical", "default", "batch"]
ParentEnd = Literal["terminate", "cancel", "abandon"]


class StartKeywords(TypedDict, total=False):
    """Keywords of `start_workflow`, `@workflow(…)` and `with_options(…)`; see `options.StartOptions`."""

    id: str | None
    if_running: IfRunning | None
    if_ended: IfEnded | None
    labels: Mapping[str, str] | None
    owner: str | None
    tier: Tier | None
    pool: str | None
    timeout: str | timedelta | None
    retry_policy: Mapping[str, Any] | None
    concurrency: Mapping[str, Any] | None
    context: Mapping[str, str] | None
    delay: str | timedelta | None


class WorkflowKeywords(StartKeywords, total=False):
    """Keywords of `@workflow(…)` and `with_options(…)`."""

    workflow_id: str | None
    max_attempts: int
    on_parent_end: ParentEnd
    onParentEnd: ParentEnd
    wait_for_stop: bool
    trusted: Sequence[str]
