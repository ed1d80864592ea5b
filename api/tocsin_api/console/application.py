"""Routes of the web console under `/ui/`.

A page calls the API (`api_client`) with the cookie or token of its request, and renders the responses. Errors of the
API are rendered too: `unauthenticated` as the login form, others as a page with the problem and its fix.

All links are relative, so the console works under any path prefix. Submitted forms redirect to the page with the
result.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp

from tocsin.config.settings import Settings
from tocsin_api.console import (
    backfill_pages,
    calendar_page,
    delayed_page,
    job_editor_pages,
    job_list_page,
    job_pages,
    login_pages,
    now_page,
    preferences,
    rendering,
    run_list_page,
    run_pages,
    search_page,
    system_page,
    workflow_history_pages,
    workflow_list_page,
    workflow_pages,
)
from tocsin_api.console.api_client import RefusedError
from tocsin_api.console.page import Handler, Page, Routes
from tocsin_api.metrics import measured

if TYPE_CHECKING:  # it loads an HTTP client, which only providers need
    from tocsin_api.auth.openid import OpenIdLogin

log = logging.getLogger(__name__)
_INTERNAL_ERROR = {
    "title": "Internal error",
    "detail": "This page could not be shown.",
    "fix": "The server's log has the cause under `page_failed`",
}
_MODULES = (
    backfill_pages,
    calendar_page,
    delayed_page,
    job_editor_pages,
    job_list_page,
    job_pages,
    login_pages,
    now_page,
    preferences,
    run_list_page,
    run_pages,
    search_page,
    system_page,
    workflow_history_pages,
    workflow_list_page,
    workflow_pages,
)
PAGES: Routes = tuple(route for module in _MODULES for route in module.ROUTES)
_FILES = {"console.css": "text/css", "console.js": "text/javascript", "icon.svg": "image/svg+xml"}


def console_routes(settings: Settings, api: ASGIApp, login: OpenIdLogin | None) -> list[BaseRoute]:
    """Return the routes of the console, which calls `api`; an empty list if the console is disabled."""
    if settings.console == "off":
        return []
    headers = rendering.headers(settings.console_frames)
    return [
        Route("/", _redirect_to_front_page, methods=["GET"]),
        Route("/ui", _redirect_to_front_page, methods=["GET"]),
        *(Route(f"/ui/{name}", _file(name, kind), methods=["GET"]) for name, kind in _FILES.items()),
        *(
            Route(path, measured(path, _endpoint(api, handler, headers, login)), methods=[method])
            for method, path, handler in PAGES
        ),
    ]


def missing_page(
    settings: Settings, api: ASGIApp, login: OpenIdLogin | None
) -> Callable[[Request], Awaitable[Response]]:
    """Return the endpoint for unknown addresses under `/ui/`."""
    return _endpoint(api, login_pages.not_found, rendering.headers(settings.console_frames), login)


def _endpoint(
    api: ASGIApp, handler: Handler, headers: dict[str, str], login: OpenIdLogin | None
) -> Callable[[Request], Awaitable[Response]]:
    async def serve(request: Request) -> Response:
        page = Page(request, api, login)
        try:
            response = await handler(page)
        except RefusedError as error:
            response = await login_pages.refused(page, error)
        except HTTPException, ClientDisconnect:
            raise
        except Exception:
            log.exception("page_failed path=%s", request.url.path)
            response = await page.show("problem.html", None, 500, problem=_INTERNAL_ERROR)
        response.headers.update(headers)
        return response

    return serve


async def _redirect_to_front_page(request: Request) -> Response:
    # Relative, since a gateway may add a path prefix.
    if request.scope["path"] == "/ui":
        return RedirectResponse("ui/", 308)
    if "text/html" not in request.headers.get("accept", ""):  # programs get the API's problem document
        raise HTTPException(404)
    return RedirectResponse("ui/", 302)


def _file(name: str, kind: str) -> Callable[[Request], Awaitable[Response]]:
    content = rendering.static_file(name)

    async def serve(request: Request) -> Response:
        # The URL contains a hash of the content, so browsers can cache the file permanently.
        headers = {
            "cache-control": "public, max-age=31536000, immutable",
            "x-content-type-options": "nosniff",
        }
        return Response(content, media_type=kind, headers=headers)

    return serve
