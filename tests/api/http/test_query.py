"""Query parameters are validated as documented, and values suggested by errors are accepted in a URL."""

from __future__ import annotations

import re
from urllib.parse import parse_qsl

import pytest
from pydantic import BaseModel

from tocsin.errors import InvalidError, Problem
from tocsin_api.http.pagination import PageQuery
from tocsin_api.http.query import NoQuery, WaitQuery, WriteQuery, parse_query
from tocsin_api.operations import OPERATIONS
from tocsin_api.routes.access import AuditQuery
from tocsin_api.routes.backfills import BackfillQuery
from tocsin_api.routes.calendar import CalendarQuery, CalendarSpanQuery
from tocsin_api.routes.dead_letters import DeadRunQuery, MessageQuery
from tocsin_api.routes.delayed_tasks import DelayedQuery, DelayedSummaryQuery
from tocsin_api.routes.explain_time import TimeQuery
from tocsin_api.routes.job_search import JobSearchQuery
from tocsin_api.routes.jobs import DeleteQuery, JobQuery
from tocsin_api.routes.lateness import LatenessQuery
from tocsin_api.routes.logs import LogQuery
from tocsin_api.routes.run_search import EventQuery, RunSearchQuery, StreamQuery
from tocsin_api.routes.run_summary import HoursQuery, SummaryQuery
from tocsin_api.routes.runs import RunQuery, SpanQuery
from tocsin_api.routes.secrets import ForceQuery
from tocsin_api.routes.service_levels import BreachQuery, LevelQuery
from tocsin_api.routes.short_run_ids import ShortIdQuery
from tocsin_api.routes.teams import TeamsQuery
from tocsin_api.routes.waiting_runs import WaitingRunQuery
from tocsin_api.routes.waits import WaitsQuery
from tocsin_api.routes.workflows.releases import HistoriesQuery
from tocsin_api.routes.workflows.workflow_actions import HistoryQuery
from tocsin_api.routes.workflows.workflow_list import CountQuery, WorkflowQuery
from tocsin_api.routes.workflows.workflow_resets import RepairQuery
from tocsin_api.routes.workflows.workflow_stream import ItemQuery, PositionQuery
from tocsin_api.routes.workflows.workflow_timeline import TimelineQuery


def refusals(model: type[BaseModel], query: str) -> list[Problem]:
    """Return the validation errors for a raw query string."""
    try:
        parse_query(model, tuple(parse_qsl(query, keep_blank_values=True)))
    except InvalidError as error:
        return error.problems
    return []


REFUSED = [
    (SpanQuery, "from=2026-12-09T00:00", "from=2026-12-09T00:00:00Z"),
    (RunQuery, "to=2026-12-09T08:00", "to=2026-12-09T08:00:00Z"),
    (RunQuery, "to=2026-12-09T08:00:00+01:00", "to=2026-12-09T07:00:00Z"),
    (RunQuery, "from=1767225600", "from=2026-03-08T02:30:00Z"),
    (RunQuery, "from=soon", "from=2026-03-08T02:30:00Z"),
    (RunQuery, "from_=2026-12-09T00:00:00Z", None),
    (RunQuery, "status=done", "status=succeeded"),
    (RunQuery, "status=queued,,running", None),
    (RunQuery, "status=queued,queued", None),
    (RunQuery, "status=queued&status=queued", None),
    (RunQuery, "origin=cron", "origin=manual"),
    (WorkflowQuery, "status=done", "status=succeeded"),
    (HistoryQuery, "after=-1", None),
    (RepairQuery, "repeat_failed=true", "repeatFailed=true"),
    (HistoriesQuery, "limit=0", "limit=1"),
    (TeamsQuery, "partial=maybe", "partial=true"),
    (DelayedQuery, "status=canceled", "status=cancelled"),
    (DelayedSummaryQuery, "task=", None),
    (AuditQuery, "to=soon", "to=2026-03-08T02:30:00Z"),
    (JobQuery, "limit=0", "limit=1"),
    (JobQuery, "limit=1_0", "limit=50"),
    (JobQuery, "owner=a&owner=a", "owner=a"),
    (JobQuery, "nmae=x", "name=x"),
    (WaitQuery, "waitSec=31", "waitSec=30"),
    (WaitQuery, "waitSec=inf", "waitSec=20"),
    (WaitQuery, "waitSec=5s", "waitSec=20"),
    (WaitQuery, "wait=5s", "waitSec=5"),
    (WaitQuery, "wait_sec=5", "waitSec=5"),
    (WriteQuery, "dryRun=perhaps", "dryRun=true"),
    (WriteQuery, "dry_run=true", "dryRun=true"),
    (DeleteQuery, "runs=all", "runs=cancel"),
    (JobQuery, "limit=", None),
    (ForceQuery, "force=2", "force=true"),
    (LogQuery, "attempt=0", "attempt=1"),
    (LogQuery, "attempt=first", None),
    (DeadRunQuery, "from=2026-12-09T00:00", "from=2026-12-09T00:00:00Z"),
    (DeadRunQuery, "reason=timeout,,signal", None),
    (DeadRunQuery, "reason=time_out", "reason=timeout"),
    (MessageQuery, "limit=0", "limit=1"),
    (RunSearchQuery, "kind=cron", "kind=http"),
    (StreamQuery, "reason=timeout", None),
    (EventQuery, "waitSec=31", "waitSec=30"),
    (PageQuery, "limit=0", "limit=1"),
    (SummaryQuery, "by=week", "by=day"),
    (CalendarQuery, "from=soon", "from=2026-03-08T02:30:00Z"),
    (CalendarSpanQuery, "to=soon", "to=2026-03-08T02:30:00Z"),
    (JobSearchQuery, "sort=nmae", "sort=name"),
    (LevelQuery, "from=2026-12-09T00:00", "from=2026-12-09T00:00:00Z"),
    (BreachQuery, "limit=0", "limit=1"),
    (TimelineQuery, "status=done", "status=succeeded"),
    (TimeQuery, "at=2026-02-30", "at=2027-03-25"),
    (TimeQuery, "at=2026-12-09T08:00:00+01:00", "at=2026-12-09T07:00:00Z"),
    (BackfillQuery, "limit=0", "limit=1"),
    (HoursQuery, "hours=0", "hours=1"),
    (WaitsQuery, "limit=5", ""),
    (LatenessQuery, "limit=5", ""),
    (CountQuery, "limit=5", ""),
    (ShortIdQuery, "shortId=" + "x" * 101, None),
    (PositionQuery, "after=-1", None),
    (ItemQuery, "last=0", "last=1"),
    (WaitingRunQuery, "cause=boredom", "cause=workers_full"),
    (NoQuery, "limit=5", ""),
]  # fmt: skip


@pytest.mark.parametrize(("model", "query", "meant"), REFUSED, ids=[row[1] for row in REFUSED])
def test_invalid_parameter_error_lists_accepted_values(
    model: type[BaseModel], query: str, meant: str | None
) -> None:
    (problem,) = refusals(model, query)
    assert problem.pointer == "?" + query.partition("=")[0]
    assert not re.search("[Ii]nput|[Vv]alue error|[Ee]xtra", problem.detail)
    assert problem.fix
    if meant is not None:
        assert refusals(model, meant) == []
        name, _, value = meant.partition("=")
        assert value in problem.fix or name in problem.fix or not meant, problem.fix


def test_suggested_instant_is_accepted_unchanged() -> None:
    for model, query, _ in REFUSED:
        for offered in re.findall(r"write ([0-9T:Z+.-]{11,})", refusals(model, query)[0].fix):
            assert refusals(model, f"{query.partition('=')[0]}={offered}") == []


def test_every_query_is_strict() -> None:
    models = {operation.query for operation in OPERATIONS if operation.query}
    assert models == {model for model, _, _ in REFUSED} - {NoQuery}
    assert refusals(JobQuery, "label=a=1&label=b=&paused=false&limit=7&name=x*") == []
    assert refusals(RunQuery, "status=queued,running&status=failed&from=2026-12-09T08:00:00%2B01:00") == []


@pytest.mark.parametrize(
    ("query", "field", "value"),
    [
        *((f"paused={text}", "paused", True) for text in ("true", "True", "1", "yes")),
        *((f"paused={text}", "paused", False) for text in ("false", "0")),
        ("limit=5.0", "limit", 5),
        ("limit=5000", "limit", 1000),
        ("owner=", "owner", ""),
    ],
)
def test_values_count_as_programs_write_them(query: str, field: str, value: object) -> None:
    assert getattr(parse_query(JobQuery, tuple(parse_qsl(query, keep_blank_values=True))), field) == value
