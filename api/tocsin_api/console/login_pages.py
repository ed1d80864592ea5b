"""Login, logout and error pages."""

from __future__ import annotations

import re
from urllib.parse import urlencode

from starlette.responses import HTMLResponse, RedirectResponse, Response

from tocsin_api.auth.cookies import cookie
from tocsin_api.console.api_client import GetRequest, RefusedError
from tocsin_api.console.page import Page, Routes

_PAGE_PATH = re.compile(r"[\w.~%/-]*(\?[\w.~%&=+*:,/-]*)?", re.ASCII)


def safe_page(address: str) -> str:
    """Return an address that a form contains if it is a page of the console; otherwise the front page."""
    return address if _PAGE_PATH.fullmatch(address) else ""


async def not_found(page: Page) -> Response:
    """Render the page for an unknown address."""
    await page.api.get("/whoami")
    raise RefusedError(
        404, {"title": "Not found", "detail": "The console has no such page.", "code": "not_found"}
    )


async def refused(page: Page, error: RefusedError) -> Response:
    """Return the login form or error page for an error of the API."""
    if error.status != 401:
        principal = (await page.api.gather(principal=GetRequest("/whoami")))["principal"]
        principal = None if isinstance(principal, RefusedError) else principal
        return await page.show("problem.html", principal, error.status, problem=error.problem)
    if page.request.headers.get("sec-fetch-site") == "cross-site" and page.request.method == "GET":
        # The browser omits the SameSite cookie after a click on another site, but sends it when this page reloads.
        return HTMLResponse('<!doctype html><meta http-equiv="refresh" content="0"><title>tocsin</title>')
    return await form(page, 401, None if "authorization" not in page.request.headers else error.problem)


async def form(
    page: Page, status: int, problem: dict[str, str] | None, next_page: str | None = None
) -> Response:
    """Return the login form, which redirects to `next_page`; default: the requested page."""
    if next_page is None:
        next_page = page.path + (f"?{urlencode(page.query)}" if page.query else "")
        next_page = next_page if page.request.method == "GET" else ""
    provider = page.login.provider if page.login else ""
    return await page.show("login.html", None, status, problem=problem, next=next_page, provider=provider)


async def login(page: Page) -> Response:
    """Store the submitted token in a cookie, and redirect to the requested page."""
    fields = await page.form()
    token = str(fields.get("token", "")).strip()
    next_page = safe_page(str(fields.get("next", "")))
    try:
        await page.api.send("POST", "/session", {"token": token})
    except RefusedError as error:
        return await form(page, 401 if error.status == 422 else error.status, error.problem, next_page)
    response = page.redirect(next_page)
    response.headers["set-cookie"] = cookie(token, page.request.headers)
    return response


async def begin(page: Page) -> Response:
    """Redirect to the login page of the OpenID provider."""
    next_page = page.request.query_params.get("next", "")
    if page.login is None:
        return page.redirect(safe_page(next_page))
    from tocsin_api.auth.openid import LoginError

    try:
        address, state = await page.login.begin(safe_page(next_page))
    except LoginError as error:
        return await form(page, 503, {"detail": str(error)}, next_page)
    return RedirectResponse(address, 303, {"set-cookie": state})


async def finish(page: Page) -> Response:
    """Start the session of a user who returns from the provider, and redirect to the requested page."""
    if page.login is None:
        return page.redirect("")
    from tocsin_api.auth.openid import STATE, LoginError

    try:
        session, next_page = await page.login.finish(
            page.request.cookies.get(STATE, ""), dict(page.request.query_params)
        )
    except LoginError as error:
        return await form(page, error.status, {"detail": str(error)}, "")
    response = page.redirect(next_page)
    for header in (page.login.used(), *page.login.cookies(session)):
        response.headers.append("set-cookie", header)
    return response


async def logout(page: Page) -> Response:
    """End the session."""
    response = page.redirect("")
    if page.login is None:
        response.headers["set-cookie"] = cookie("", page.request.headers)
        return response
    from tocsin_api.auth.openid import Session

    for header in page.login.cookies(Session("", "")):
        response.headers.append("set-cookie", header)
    return response


ROUTES: Routes = (
    ("POST", "/ui/login", login),
    ("GET", "/ui/openid", begin),
    ("GET", "/ui/openid-return", finish),
    ("POST", "/ui/logout", logout),
)
