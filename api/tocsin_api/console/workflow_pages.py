"""Page of a workflow, and its actions: messages, pause, cancel, terminate and reset."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any

from anyio import sleep
from starlette.responses import Response

from tocsin.model.status import FINAL, RunStatus
from tocsin_api.console import batch_actions, workflow_timeline, workflow_values
from tocsin_api.console.api_client import GetRequest, RefusedError, raise_refused, segment
from tocsin_api.console.page import Page, Routes, in_thread

ANSWER_SECONDS = 5
SIGNAL_POLLS, SIGNAL_POLL_SECONDS = 20, 0.15  # wait for a worker to read a signal
CHILDREN = 10
ITEMS = 1000
MAX_PREVIEWED_EVENTS = 1000  # the preview of a repair reads the whole history
_MESSAGES = {"signal": "signals", "query": "queries", "update": "updates"}
_NOTICES = {
    "pause": "workflow-paused",
    "resume": "workflow-resumed",
    "retry-now": "workflow-retried",
    "cancel": "workflow-cancelled",
    "terminate": "workflow-terminated",
}


def _path(page: Page) -> str:
    return f"/workflows/{segment(page.request.path_params['run_id'])}"


async def show(page: Page, run: dict[str, Any], status: int = 200, **sent: Any) -> Response:
    """Render the page of a workflow's run. `sent`: a submitted `form`, with its `problem` or `answer`."""
    path = f"/workflows/{run['runId']}"
    filters = workflow_timeline.filters_of(page)
    responses = await page.api.gather(
        principal=GetRequest("/whoami"),
        workflow=GetRequest(f"{path}/description"),
        line=workflow_timeline.request(path, filters),
        stream=GetRequest(f"{path}/items", [("last", ITEMS)]),
        children=GetRequest("/workflows", [("parent", run["runId"]), ("limit", CHILDREN)]),
    )
    raise_refused(*responses.values())
    workflow = responses["workflow"]
    is_final = run["status"] in FINAL
    is_failed = run["status"] == RunStatus.FAILED
    details = {}
    is_woken = run["status"] == RunStatus.QUEUED and run["reason"] == "sleeping"
    if (is_woken and workflow["problem"]) or (
        not is_final and run["reason"] not in ("sleeping", "paused", "handed_over")
    ):
        details["why"] = GetRequest(f"/runs/{run['runId']}/why")
    elif workflow["pending"] and workflow["pending"][0]["status"] in (RunStatus.QUEUED, RunStatus.WAITING):
        details["why"] = GetRequest(f"/runs/{workflow['pending'][0]['runId']}/why")
    if (
        is_failed
        and workflow["events"] <= MAX_PREVIEWED_EVENTS
        and not (workflow["nextRunId"] or workflow["awaited"])
    ):
        details["repair"] = GetRequest(f"{path}/reset")
    more = {name: body for name, body in (await page.api.gather(**details)).items() if isinstance(body, dict)}
    return await page.show(
        "workflow.html",
        responses["principal"],
        status,
        run=run,
        workflow=workflow,
        final=is_final,
        failed=is_failed,
        timeline=workflow_timeline.layout(responses["line"], workflow["messages"], filters),
        stream=responses["stream"]["items"],
        children=responses["children"],
        why=more.get("why"),
        repair=more.get("repair"),
        values=workflow_values,
        **{"form": {}, "problem": None, "answer": None} | sent,
    )


async def confirm_reset(page: Page) -> Response:
    """Render what a reset to the failure of an activity or child, which is the input `event`, would repeat."""
    event = page.request.query_params.get("event")
    failures, _ = await _spans(page, ("status", "failed"))
    if (span := next((span for span in failures if str(span["endedBy"]) == event), None)) is None:
        return await _back(page)
    since = ("from", span["endedAt"])
    succeeded, groups = await _spans(page, ("status", "succeeded"), since, ("fold", True))
    finished = Counter(item["name"] for item in succeeded if item["name"])
    finished.update({group["name"]: group["count"] for group in groups if group["name"]})
    unfinished = [span]
    for status in ("failed", "running", "cancelled"):
        unfinished += (await _spans(page, ("status", status), since))[0]
    children = {item["runId"] for item in unfinished if item["kind"] == "child"}
    finished += (await batch_actions.repeated_work(page.api, sorted(children)))[1]
    return await page.show(
        "workflow_reset.html",
        await page.api.get("/whoami"),
        span=span,
        finished=finished.most_common(),
        run_id=page.request.path_params["run_id"],
    )


async def _spans(page: Page, *filters: tuple[str, Any]) -> tuple[list[Any], list[Any]]:
    """Return the spans on all pages of the timeline, and its groups."""
    spans = []
    after = 0
    while after is not None:
        line = await page.api.get(f"{_path(page)}/timeline", [*filters, ("after", after)])
        spans += line["items"]
        after = line["next"]
    return spans, line["groups"]


async def act(page: Page) -> Response:
    """Send a message to a workflow, retry its activities, or pause, resume, cancel, terminate or reset it."""
    fields = await page.form()
    form = {name: str(value) for name, value in fields.items()}
    action = form.get("action", "")
    key = form.get("key", "")
    path = _path(page)
    if action == "reset":
        return await _reset(page, form, [str(name) for name in fields.getlist("repeat")])
    if action in _NOTICES:
        reason = (
            {"reason": form["reason"]} if form.get("reason") and action not in ("resume", "retry-now") else {}
        )
        run = await page.api.send("POST", f"{path}/{action}", reason, key=key)
        return page.redirect(f"runs/{run['runId']}", _NOTICES[action])
    if action not in _MESSAGES:
        return await _back(page)
    try:
        answer = await _send(page, action, form)
    except RefusedError as error:
        if error.status not in (409, 422):
            raise
        return await show(page, await page.api.get(path), error.status, form=form, problem=error.problem)
    if answer is None:
        return page.redirect(f"runs/{page.request.path_params['run_id']}", "signal-received")
    return await show(page, await page.api.get(path), form=form, answer=answer)


async def _reset(page: Page, form: Mapping[str, str], functions: list[str]) -> Response:
    """Reset a workflow. If the last repair has stopped, or this one would repeat no failed call, ask first."""
    event = form.get("event", "")
    key = form.get("key", "")
    path = _path(page)
    if not event and "failed" not in form and (question := await _repair_question(page)):
        return question
    body = {"reason": "reset in the console", **({"event": int(event[:10])} if event.isdecimal() else {})}
    body |= {"repeatFailed": True} if form.get("failed") == "repeat" else {}
    body |= {"repeat": functions} if functions else {}
    try:
        new_run = await page.api.send("POST", f"{path}/reset", body, key=key)
    except RefusedError as error:
        if error.code != "workflow_id_taken" or not (
            newer := (await page.api.get(f"{path}/description"))["nextRunId"]
        ):
            raise
        return page.redirect(f"runs/{newer}", "workflow-continued-before")
    return page.redirect(f"runs/{new_run['runId']}", "workflow-continued")


async def _repair_question(page: Page) -> Response | None:
    """Render the choices that a repair needs, if any."""
    path = f"{_path(page)}/reset"
    run_id = page.request.path_params["run_id"]
    plan = await page.api.get(path)
    if plan["withheldCalls"]:
        error = (await page.api.get(_path(page)))["error"]
        withheld = {calls["name"] for calls in plan["withheldCalls"]}
        functions = sorted(withheld) + sorted({calls["name"] for calls in plan["finishedCalls"]} - withheld)
        values = {"error": error, "withheld": withheld, "functions": functions}
        return await page.show("workflow_stop.html", await page.api.get("/whoami"), run_id=run_id, **values)
    if plan["failedCalls"]:
        finished = (await page.api.get(path, [("repeatFailed", True)]))["finishedCalls"]
        values = {"calls": plan["failedCalls"], "finished": finished}
        return await page.show("workflow_repair.html", await page.api.get("/whoami"), run_id=run_id, **values)
    return None


async def _send(page: Page, kind: str, form: Mapping[str, str]) -> Any:
    """Send a message and return its answer; None for a signal that its handler has received. Raises RefusedError."""
    path = _path(page)
    name = form.get("name", "").strip()
    message = {"name": name, "args": await in_thread(workflow_values.parse_arguments, form.get("args", ""))}
    if kind == "signal" and form.get("confirmed") != name:
        _check_signal(await page.api.get(f"{path}/description"), name)
    accepted = await page.api.send("POST", f"{path}/{kind}", message, key=form.get("key", ""))
    if kind != "signal":
        return await page.api.get(f"{path}/answers/{accepted['answerId']}", [("waitSec", ANSWER_SECONDS)])
    for _ in range(SIGNAL_POLLS):
        await sleep(SIGNAL_POLL_SECONDS)
        messages = (await page.api.get(f"{path}/description"))["messages"]
        sent = next((item for item in reversed(messages) if item["name"] == name), {"state": "unread"})
        if sent["state"] != "unread":
            break
    return None if sent["state"] == "received" else sent


def _check_signal(workflow: Mapping[str, Any], name: str) -> None:
    """Raise RefusedError if the workflow is known to have no handler of this name; the signal would wait for one."""
    if workflow["stacks"] and name not in workflow["signals"]:
        problem = {
            "title": f"This workflow has no signal {name}.",
            "detail": f"Its signals: {', '.join(workflow['signals']) or 'none'}.",
            "fix": "Correct the name. If the code defines it later, send it again: it then waits for its handler.",
            "code": "unknown_signal",
        }
        raise RefusedError(422, problem)


async def _back(page: Page) -> Response:
    """Redirect to the page of the workflow."""
    return page.redirect(f"runs/{(await page.api.get(_path(page)))['runId']}")


ROUTES: Routes = (
    ("GET", "/ui/runs/{run_id}/reset", confirm_reset),
    ("GET", "/ui/runs/{run_id}/workflow", _back),
    ("POST", "/ui/runs/{run_id}/workflow", act),
)
