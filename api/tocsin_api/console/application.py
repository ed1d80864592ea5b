"""Routes of the web console under `/ui/`.

A page calls the API (`api_client`) with the cookie or token of its request, and renders the responses. Errors of the
API are rendered too: `unauthenticated` as the login form, others as a page with the problem and its fix.

All links are relative, so the console works under any path prefix. Submitted forms redirect to the page with the
result.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from importlib import resources
from typing import TYPE_CHECKING

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import BaseRoute, Route
from starlette.types import ASGIApp

from tocsin.config.settings import Settings
from tocsin_api.console import (
    calendar_page,
    delayed_page,
    job_pages,
    login_pages,
    now_page,
    rendering,
    run_pages,
    system_page,
    workflow_pages,
)
from tocsin_api.console.api_client import RefusedError
from tocsin_api.console.page import Page
from tocsin_api.metrics import measured

if TYPE_CHECKING:  # it loads an HTTP client, which only providers need
    from tocsin_api.auth.openid import OpenIdLogin

Handler = Callable[[Page], Awaitable[Response]]
PAGES: tuple[tuple[str, str, Handler], ...] = (
    ("GET", "/ui/", now_page.show),
    ("POST", "/ui/failures", now_page.change),
    ("GET", "/ui/runs", run_pages.index),
    ("POST", "/ui/runs", run_pages.change),
    ("GET", "/ui/runs/{run_id}", run_pages.show),
    ("GET", "/ui/runs/{run_id}/retry", run_pages.edit),
    ("POST", "/ui/runs/{run_id}/retry", run_pages.retry),
    ("POST", "/ui/runs/{run_id}/cancel", run_pages.cancel),
    ("POST", "/ui/runs/{run_id}/workflow", workflow_pages.act),
    ("GET", "/ui/jobs", job_pages.index),
    ("POST", "/ui/jobs", job_pages.change),
    ("GET", "/ui/jobs/{job_id}", job_pages.show),
    ("POST", "/ui/jobs/{job_id}", job_pages.act),
    ("POST", "/ui/jobs/{job_id}/backfills", job_pages.backfill),
    ("GET", "/ui/jobs/{job_id}/edit", job_pages.edit),
    ("POST", "/ui/jobs/{job_id}/edit", job_pages.edit),
    ("GET", "/ui/calendar", calendar_page.show),
    ("GET", "/ui/delayed", delayed_page.show),
    ("POST", "/ui/delayed", delayed_page.change),
    ("GET", "/ui/system", system_page.show),
    ("POST", "/ui/system", system_page.change),
    ("POST", "/ui/login", login_pages.login),
    ("GET", "/ui/openid", login_pages.begin),
    ("GET", "/ui/openid-return", login_pages.finish),
    ("POST", "/ui/logout", login_pages.logout),
)
_FILES = {"console.css": "text/css", "console.js": "text/javascript", "icon.svg": "image/svg+xml"}


def console_routes(settings: Settings, api: ASGIApp, login: OpenIdLogin | None) -> list[BaseRoute]:
    """Return the routes of the console, which calls `api`; an empty list if the console is disabled."""
    if settings.console == "off":
        return []
    headers = rendering.headers(settings.console_frames)
    return [
        Route("/ui", _redirect_to_front_page, methods=["GET"]),
        *(Route(f"/ui/{name}", _file(name, kind), methods=["GET"]) for name, kind in _FILES.items()),
        *(
            Route(path, measured(path, _endpoint(api, handler, headers, login)), methods=[method])
            for method, path, handler in PAGES
        ),
    ]


def _endpoint(
    api: ASGIApp, handler: Handler, headers: dict[str, str], login: OpenIdLogin | None
) -> Callable[[Request], Awaitable[Response]]:
    async def serve(request: Request) -> Response:
        page = Page(request, api, login)
        try:
            response = await handler(page)
        except RefusedError as error:
            response = await login_pages.refused(page, error)
        response.headers.update(headers)
        return response

    return serve


async def _redirect_to_front_page(request: Request) -> Response:
    return RedirectResponse("ui/", 308)  # relative, since a gateway may add a path prefix


def _file(name: str, kind: str) -> Callable[[Request], Awaitable[Response]]:
    content = resources.files("tocsin_api.console").joinpath("static", name).read_bytes()

    async def serve(request: Request) -> Response:
        # The URL contains a hash of the content, so browsers can cache the file permanently.
        headers = {
            "cache-control": "public, max-age=31536000, immutable",
            "x-content-type-options": "nosniff",
        }
        return Response(content, media_type=kind, headers=headers)

    return serve
