"""Form that previews and starts a backfill, and the actions on a running one."""

from __future__ import annotations

from starlette.responses import Response

from tocsin_api.console.api_client import RefusedError, segment
from tocsin_api.console.job_documents import describe_schedule
from tocsin_api.console.job_pages import principal_and_job
from tocsin_api.console.page import Page, Routes, in_thread

CHOICES = {"none": "only missing times", "failed": "also failed and cancelled ones", "all": "all times"}


async def form(page: Page) -> Response:
    """Render the form. A submitted range is started only if it still has the number of runs that was confirmed."""
    principal, job = await principal_and_job(page)
    fields = await page.form()
    back = f"jobs/{job['jobId']}"
    key = str(fields.get("key", ""))
    action = str(fields.get("action", ""))
    if action in ("pause", "resume", "cancel"):
        await page.api.send(
            "POST", f"/backfills/{segment(str(fields.get('backfill', '')))}/{action}", {}, key=key
        )
        return page.redirect(back, "done")
    body = {name: str(fields[name]) for name in ("from", "to", "again") if fields.get(name)}
    plan = None
    problem = None
    if page.request.method == "POST":
        try:
            plan = await page.api.send("POST", f"/{back}/backfills", body, dry_run=True)
            if fields.get("total") == str(plan["total"]):
                await page.api.send("POST", f"/{back}/backfills", body, key=key)
                return page.redirect(back, "backfilled", plan["total"])
        except RefusedError as error:
            if error.status == 401:
                raise
            plan = None
            problem = error.problem
    return await page.show(
        "backfill.html",
        principal,
        422 if problem else 200,
        job=job,
        body=body,
        plan=plan,
        problem=problem,
        has_changed="total" in fields,
        choices=CHOICES,
        schedule_text=await in_thread(describe_schedule, job),
    )


ROUTES: Routes = (("GET", "/ui/jobs/{job_id}/backfills", form), ("POST", "/ui/jobs/{job_id}/backfills", form))
