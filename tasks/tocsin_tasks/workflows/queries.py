"""Answer queries to workflows. For a workflow that has ended, its history is replayed."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from tocsin.errors import ShardUnavailableError
from tocsin.ids import RunKey, parse_run_id
from tocsin.store.runs.attempt import Claimed
from tocsin.store.workflows.workflow_tasks import HistoryPage, HistoryRequest
from tocsin.workflows import definitions
from tocsin.workflows.codec import Values, each
from tocsin.workflows.errors import OutsideError, describe
from tocsin.workflows.execution import Execution
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.outcome import Outcome
from tocsin_tasks.workflows.journal import Journal
from tocsin_tasks.workflows.side_thread import SideThread

Answers = dict[str, dict[str, Any]]


def answers(workflow: Execution, queries: dict[str, dict[str, Any]], values: Values) -> Answers:
    """Return the answer to each query, or its error."""
    results: Answers = {}
    for item, query in queries.items():
        try:
            answer = workflow.query(query["name"], each(query, values.open))
            results[item] = {"result": values.seal(answer)}
        except Exception as error:
            results[item] = {"error": describe(error)}
    return results


async def answer_ended(
    attempt: Attempt,
    read: Callable[[HistoryRequest], Awaitable[HistoryPage]],
    journal: Journal,
    thread: SideThread,
    values: Values,
) -> Outcome:
    """Answer the pending queries to a workflow that has ended.

    Raises OutsideError if this worker does not have the workflow's code, ShardUnavailableError.
    """
    run, function = attempt.claimed.task["workflow"]["args"]
    key = parse_run_id(run)
    assert key is not None
    await _answer(key, function, await read(HistoryRequest(key=key)), journal, thread, values)
    return Outcome()


async def answer_between_attempts(
    claimed: Claimed, page: HistoryPage, journal: Journal, thread: SideThread, values: Values
) -> None:
    """Answer the queries to a workflow that waits for its next attempt. Raises like `answer_ended`."""
    await _answer(claimed.lease.key, claimed.task["workflow"]["name"], page, journal, thread, values)


async def _answer(
    key: RunKey, function: str, page: HistoryPage, journal: Journal, thread: SideThread, values: Values
) -> None:
    if not page.queries:  # another worker has answered them
        return
    try:
        replies = await thread.run(partial(_replay, key, function, page, values))
    except (OutsideError, ShardUnavailableError):
        raise
    except Exception as error:
        replies = _errors(page, describe(error))
    await journal.answer(key, replies)


def _errors(page: HistoryPage, error: str) -> Answers:
    """Return this error as the answer to every query."""
    return {item: {"error": error} for item in page.queries}


def _replay(key: RunKey, function: str, page: HistoryPage, values: Values) -> Answers:
    """Replay the history and return the answers."""
    if not page.history:
        return _errors(page, "the workflow ended before its code started")
    name = page.history[0].data.get("name") or function
    workflow = Execution(definitions.find(definitions.workflows, name), str(key))
    workflow.events = page.first - 1
    try:
        workflow.replay(page.history[:-1] if page.history[-1].data.get("cut") else page.history)
        return answers(workflow, page.queries, values)
    finally:
        workflow.close()
