"""Python client of the API: `Client`, and `AsyncClient` with the same methods for asyncio. See docs/guides/python.md.

`make docs` generates `synchronous*.py` from `asynchronous*.py`, and a test checks that they match.
"""

from tocsin.client.asynchronous import AsyncClient, AsyncRun, AsyncWorkflowRun
from tocsin.client.declare import declared, job
from tocsin.client.errors import RefusedError, StillRunningError, UnreachableError
from tocsin.client.payloads import WorkflowFailedError
from tocsin.client.results import (
    Applied,
    Backfill,
    Calendar,
    Cause,
    Changed,
    Event,
    Explanation,
    Finding,
    Job,
    LastRun,
    ListedWorkflow,
    LogLine,
    RunGroup,
    RunSummary,
    Span,
    StreamItem,
    Why,
)
from tocsin.client.start_options import start_message
from tocsin.client.synchronous import Client, Run, WorkflowRun
from tocsin.model.delayed_task import DelayedChange, DelayedGroup, DelayedTask

__all__ = [
    "Applied",
    "AsyncClient",
    "AsyncRun",
    "AsyncWorkflowRun",
    "Backfill",
    "Calendar",
    "Cause",
    "Changed",
    "Client",
    "DelayedChange",
    "DelayedGroup",
    "DelayedTask",
    "Event",
    "Explanation",
    "Finding",
    "Job",
    "LastRun",
    "ListedWorkflow",
    "LogLine",
    "RefusedError",
    "Run",
    "RunGroup",
    "RunSummary",
    "Span",
    "StillRunningError",
    "StreamItem",
    "UnreachableError",
    "Why",
    "WorkflowFailedError",
    "WorkflowRun",
    "declared",
    "job",
    "start_message",
]
