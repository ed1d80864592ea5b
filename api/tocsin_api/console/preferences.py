"""Choices that a browser keeps in cookies: the time zone, and the team that an operator looks at."""

from __future__ import annotations

from urllib.parse import quote

from starlette.responses import Response

from tocsin.errors import ScheduleError
from tocsin.schedules.zones import zone_named
from tocsin_api.console.api_client import TEAM, RefusedError
from tocsin_api.console.login_pages import safe_page
from tocsin_api.console.page import CHOSEN_ZONE, Page, Routes

YEAR = 365 * 24 * 3600  # seconds


async def change(page: Page) -> Response:
    """Store the submitted time zone or team; an empty value restores the default."""
    fields = await page.form()
    if "team" in fields:
        name = TEAM
        value = str(fields["team"]).strip()
        back = ""
        page.api.team = ""
        if value and value == (await page.api.get("/whoami"))["namespace"]:
            value = ""  # a visit is read-only
    else:
        name = CHOSEN_ZONE
        value = _zone(str(fields.get("zone", "")).strip())
        back = safe_page(str(fields.get("next", "")))
    response = page.redirect(back)
    # Without a path, the cookie belongs to the folder of this form: the console, under any prefix.
    lifetime = "; Max-Age=0" if not value else f"; Max-Age={YEAR}" if name == CHOSEN_ZONE else ""
    response.headers.append("set-cookie", f"{name}={quote(value[:128])}{lifetime}; SameSite=Strict")
    return response


def _zone(name: str) -> str:
    try:
        return name and zone_named(name).name
    except ScheduleError as error:
        raise RefusedError(
            422, {"title": "Unknown time zone", "detail": error.detail, "fix": error.fix}
        ) from None


ROUTES: Routes = (("POST", "/ui/preferences", change),)
