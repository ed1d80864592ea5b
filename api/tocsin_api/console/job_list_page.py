"""List of jobs, and the actions on selected jobs."""

from __future__ import annotations

from typing import Any
from urllib.parse import urlencode

from starlette.responses import Response

from tocsin.ids import parse_job_id, parse_run_id
from tocsin_api.console import job_charts
from tocsin_api.console.api_client import GetRequest, RefusedError, raise_refused
from tocsin_api.console.job_documents import describe_schedule
from tocsin_api.console.page import Page, Routes

ROWS = 50
TABS = {"": "All", "failing": "Failing", "active": "Active", "paused": "Paused"}
ORDERS = {"": "By name", "next": "By next run", "owner": "By owner", "newest": "Newest first"}
_TERMS = ("owner", "label", "kind")  # parameters of the URL that are added to the search text
_PAST_TENSE = {"pause": "paused", "resume": "resumed", "run": "started"}


def term(name: str, value: str) -> str:
    """Return a filter in the syntax of the search, such as `owner:"Data team"`."""
    is_word = value.split() == [value] and '"' not in value
    return f"{name}:{value}" if is_word else '{}:"{}"'.format(name, value.replace('"', '""'))


ROW_HELPERS = {"describe_schedule": describe_schedule, "recent_bars": job_charts.recent_bars, "term": term}


def page_of_id(text: str) -> str | None:
    """Return the path of the page that a job ID or run ID identifies; None for any other text."""
    text = text.strip().lower()
    return f"jobs/{text}" if parse_job_id(text) else f"runs/{text}" if parse_run_id(text) else None


def _filters(page: Page) -> dict[str, str]:
    parameters = dict(page.query)
    terms = [parameters.get("q", "").strip(), *(term(*pair) for pair in page.query if pair[0] in _TERMS)]
    filters = {
        "q": " ".join(filter(None, terms)),
        "tab": parameters.get("tab") if parameters.get("tab") in TABS else "",
        "sort": parameters.get("sort") if parameters.get("sort") in ORDERS else "",
    }
    return {name: value for name, value in filters.items() if value}


def _link(filters: dict[str, str], **changed: str) -> str:
    """Return the URL of the list with changed filters."""
    parts = {name: value for name, value in {**filters, **changed}.items() if value}
    return "jobs" + (f"?{urlencode(parts)}" if parts else "")


async def index(page: Page) -> Response:
    """Render the list of jobs."""
    filters = _filters(page)
    if path := page_of_id(filters.get("q", "")):
        return page.redirect(path)
    parameters = [
        ("q", filters.get("q")),
        ("state", filters.get("tab")),
        ("sort", filters.get("sort")),
        ("cursor", page.request.query_params.get("cursor")),
        ("limit", ROWS),
        ("partial", "true"),
    ]
    responses = await page.api.gather(
        principal=GetRequest("/whoami"), jobs=GetRequest("/jobs/search", parameters)
    )
    jobs, problem = search_result(responses["jobs"])
    return await page.show(
        "jobs.html",
        responses["principal"],
        422 if problem else 200,
        jobs=jobs,
        problem=problem,
        filters=filters,
        link=lambda **changed: _link(filters, **changed),
        tabs=TABS,
        orders=ORDERS,
        **ROW_HELPERS,
    )


def search_result(response: Any) -> tuple[Any, dict[str, Any] | None]:
    """Return the response of a search, or the problem of an invalid search text. Raises other RefusedErrors."""
    if isinstance(response, RefusedError) and response.status == 422:
        error = response.problem["errors"][0]
        return None, {"title": "Invalid search:", "detail": error["detail"], "fix": error["fix"]}
    raise_refused(response)
    return response, None


async def change(page: Page) -> Response:
    """Pause, resume or run the selected jobs. Running them needs a confirmation."""
    fields = await page.form()
    jobs = list(dict.fromkeys(str(job) for job in fields.getlist("job")))
    action = str(fields.get("action", ""))
    back = _link(_filters(page))
    if not jobs or action not in _PAST_TENSE:
        raise RefusedError(
            422, {"title": "No job is selected", "detail": "", "fix": "go back, and select at least one job"}
        )
    if action == "run" and "confirmed" not in fields:
        return await page.show("run_jobs.html", await page.api.get("/whoami"), jobs=jobs, back=back)
    response = await page.api.send(
        "POST", "/jobs/batch", {"action": action, "jobs": jobs}, key=str(fields.get("key", ""))
    )
    if refused := response["refused"]:
        title = f"{response['done']} of {len(jobs)} selected jobs were {_PAST_TENSE[action]}"
        errors = [{**item, "pointer": item["id"].removeprefix("name:")} for item in refused]
        raise RefusedError(409, {"title": title, "detail": "", "fix": "", "errors": errors})
    return page.redirect(back, _PAST_TENSE[action], response["done"])


ROUTES: Routes = (("GET", "/ui/jobs", index), ("POST", "/ui/jobs", change))
