"""Answer queries to workflows. For a workflow that has ended, its history is replayed."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any

from tocsin.errors import ShardUnavailableError
from tocsin.ids import RunKey, parse_run_id
from tocsin.store.workflows.workflow_tasks import HistoryPage
from tocsin.workflows.codec import each
from tocsin.workflows.engine.execution import Execution
from tocsin.workflows.errors import DeterminismError, describe
from tocsin.workflows.history.event_data import Message
from tocsin.workflows.history.events import Event
from tocsin_tasks.workflows.pinning import Placement
from tocsin_tasks.workflows.reading import Reader
from tocsin_tasks.workflows.side_thread import BlockedError

logger = logging.getLogger(__name__)


async def answer(reader: Reader, key: RunKey, workflow: Execution, queries: Sequence[Event]) -> None:
    """Store the answer to each query, or its error."""
    answers = {}
    for query in queries:
        reply = await _reply(reader, workflow, query.data)
        answers[query.item] = await reader.code.with_codec(each, reply, reader.code.values.seal)
    await reader.journal.answer(key, answers)


async def _reply(reader: Reader, workflow: Execution, query: Message) -> dict[str, Any]:
    if "refusal" in query:
        return {"error": query["refusal"]}
    try:
        return {"result": await reader.code.call(workflow, workflow.query, query["name"], query)}
    except BlockedError:
        return {"error": f"the query {query['name']} did not return"}
    except Exception as error:
        if query["name"] in workflow.mailbox.queries:
            logger.exception("query_failed query=%s run_id=%s", query["name"], workflow.run_id)
        return {"error": describe(error)}


async def answer_ended(reader: Reader, placement: Placement) -> None:
    """Answer the pending queries to the workflow that the attempt names, which has ended.

    Raises OutsideError if this worker does not have the workflow's code, ShardUnavailableError; and
    OtherReleaseError or DeterminismError, so that another release answers.
    """
    run, function = reader.attempt.claimed.task["workflow"]["args"]
    key = parse_run_id(run)
    assert key is not None
    page = await reader.read(key)
    if page.queries and page.history:
        placement.admit(page.history[0].data)
    await answer_from_history(reader, key, function, page, has_fallback=placement.fallback() is not None)


async def answer_from_history(
    reader: Reader, key: RunKey, function: str, page: HistoryPage, *, has_fallback: bool = False
) -> None:
    """Answer the queries to a workflow that has ended or waits for its next attempt. Raises like `answer_ended`."""
    if not page.queries:  # another worker has answered them
        return
    if not page.history:
        await _refuse(reader, key, page, "the workflow ended before its code started")
        return
    name = page.history[0].data.get("name") or function
    workflow = Execution(reader.catalog.workflow(name), str(key))
    workflow.events = page.first - 1
    is_cut = bool(page.history[-1].data.get("cut"))
    history = page.history[:-1] if is_cut else page.history
    try:
        await reader.code.replay(workflow, history, reader.progressed, open_end=is_cut)
    except ShardUnavailableError:
        raise
    except Exception as error:
        if has_fallback and isinstance(error, DeterminismError):
            raise
        await _refuse(reader, key, page, describe(error))
    else:
        await answer(reader, key, workflow, page.queries)
    finally:
        reader.code.discard(workflow)


async def _refuse(reader: Reader, key: RunKey, page: HistoryPage, error: str) -> None:
    await reader.journal.answer(key, {query.item: {"error": error} for query in page.queries})
