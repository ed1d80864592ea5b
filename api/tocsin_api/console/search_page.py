"""Search page: one text for jobs, runs and workflows. An ID leads directly to its page."""

from __future__ import annotations

import re

from starlette.responses import Response

from tocsin_api.console.api_client import GetRequest, segment
from tocsin_api.console.job_list_page import ROW_HELPERS, page_of_id, search_result
from tocsin_api.console.page import Page, Routes

ROWS = 20
WORKFLOW_ROWS = 10


async def show(page: Page) -> Response:
    """Render the matches of `q`, or redirect to the job, run or workflow with this ID."""
    text = page.request.query_params.get("q", "").strip()
    if path := page_of_id(text):
        return page.redirect(path)
    requests = {"principal": GetRequest("/whoami")}
    if text:
        requests["jobs"] = GetRequest("/jobs/search", [("q", text), ("limit", ROWS), ("partial", "true")])
        requests["workflow"] = GetRequest(f"/workflows/{segment(text)}")
        requests["q"] = GetRequest("/workflows", [("search", text), ("limit", WORKFLOW_ROWS)])
        if label := _label_of(text):
            requests["label"] = GetRequest("/workflows", [("label", label), ("limit", WORKFLOW_ROWS)])
        if "." in text:
            requests["function"] = GetRequest("/workflows", [("workflow", text), ("limit", WORKFLOW_ROWS)])
    responses = await page.api.gather(**requests)
    jobs, problem = search_result(responses.get("jobs"))
    workflow = responses.get("workflow")
    lists = {name: responses.get(name) for name in ("q", "label", "function")}  # by parameter of the list
    matches = [(name, body) for name, body in lists.items() if isinstance(body, dict) and body["items"]]
    parameter, workflows = matches[0] if matches else ("q", None)
    # The name of a job that starts a workflow is a workflow ID too, but more likely means the job.
    is_job = jobs is not None and any(job["name"] == text for job in jobs["items"])
    if isinstance(workflow, dict) and not is_job:
        return page.redirect(f"runs/{workflow['runId']}")
    return await page.show(
        "search.html",
        responses["principal"],
        422 if problem else 200,
        query_text=text,
        jobs=jobs,
        problem=problem,
        workflows=workflows,
        of_list={parameter: _label_of(text) if parameter == "label" else text},
        **ROW_HELPERS,
    )


def _label_of(text: str) -> str | None:
    """Return `key=value` if the search consists of one label with a value."""
    match = re.fullmatch(r'(?i)label:(?:"((?:[^"]|"")+)"|(\S+))', text)
    label = (match[2] or match[1].replace('""', '"')) if match else ""
    return label if "=" in label else None


ROUTES: Routes = (("GET", "/ui/search", show),)
