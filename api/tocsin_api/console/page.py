"""Request for a page of the console, with its API client, clock and relative links."""

from __future__ import annotations

import re
import uuid
from collections.abc import Awaitable, Callable, Mapping
from functools import cache, partial
from hashlib import sha256
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qsl, quote, unquote, urlencode

from anyio import to_thread
from starlette.datastructures import FormData
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response
from starlette.types import ASGIApp

from tocsin import clock
from tocsin_api.console import formats, labels
from tocsin_api.console.api_client import ApiClient, GetRequest, RefusedError, raise_refused
from tocsin_api.console.rendering import render, static_file

if TYPE_CHECKING:  # it loads an HTTP client, which only providers need
    from tocsin_api.auth.openid import OpenIdLogin

ZONE = "tocsin_zone"  # cookie with the browser's time zone, set by console.js
CHOSEN_ZONE = "tocsin_chosen_zone"  # cookie with the zone that the user prefers to it
NOTICE = "done"
QUICK_COUNT = 2_000  # runs counted unless the user asks for more; pages repeat this every few seconds
TAB_COUNT = 500
FORM_BYTES = 1_048_576
PAGES = (
    ("Now", ""),
    ("Runs", "runs"),
    ("Jobs", "jobs"),
    ("Workflows", "workflows"),
    ("Calendar", "calendar"),
    ("Delayed", "delayed"),
    ("System", "system"),
)
_RANKS = {"viewer": 0, "editor": 1, "admin": 2}


async def in_thread[T](work: Callable[..., T], /, *arguments: Any, **options: Any) -> T:
    """Call a function that parses or renders in a thread, so that the event loop keeps serving other requests."""
    return await to_thread.run_sync(partial(work, *arguments, **options))


class Page:
    """Request for a page."""

    def __init__(self, request: Request, api: ASGIApp, login: OpenIdLogin | None = None) -> None:
        self.request = request
        self.login = login  # None: users log in with tokens only
        self.api = ApiClient(api, request)
        self.clock = formats.clock(
            clock.now(), unquote(request.cookies.get(CHOSEN_ZONE) or request.cookies.get(ZONE, ""))
        )
        path = request.scope["path"].removeprefix("/ui/")
        self.path = quote(path)
        self.root = "../" * path.count("/")  # relative URL of the front page

    @property
    def query(self) -> list[tuple[str, str]]:
        """Query parameters, without the empty ones that forms send."""
        return [
            (name, value)
            for name, value in self.request.query_params.multi_items()
            if value and name != "stale"
        ]

    @property
    def counts_more(self) -> bool:
        """Whether the user has asked to count as many runs as the API can."""
        return self.request.query_params.get("count") == "more"

    def summary(self, *parameters: tuple[str, Any]) -> GetRequest:
        """Return the request for grouped runs of the reachable databases."""
        limit = None if self.counts_more else QUICK_COUNT
        return GetRequest("/runs/summary", [*parameters, ("countLimit", limit), ("partial", "true")])

    def waiting_runs(self, *parameters: tuple[str, Any]) -> GetRequest:
        """Return the request for the waiting runs of the reachable databases."""
        limit = None if self.counts_more else QUICK_COUNT
        return GetRequest("/runs/waiting", [*parameters, ("countLimit", limit), ("partial", "true")])

    def count(self, *parameters: tuple[str, Any]) -> GetRequest:
        """Return the request for the number on a tab."""
        return GetRequest(
            "/runs/summary", [*parameters, ("by", "status"), ("countLimit", TAB_COUNT), ("partial", "true")]
        )

    def number(self, fields: Mapping[str, Any], name: str) -> int:
        """Return a count that a form contains. Raises RefusedError."""
        if not re.fullmatch("[0-9]{1,9}", text := str(fields.get(name, ""))):
            raise RefusedError(422, {"title": "Incomplete form", "detail": "", "fix": "reload the page"})
        return int(text)

    async def form(self) -> FormData:
        """Return the fields of a submitted form. Raises RefusedError if the form is too long."""
        body = b""
        async for chunk in self.request.stream():
            body += chunk
            if len(body) > FORM_BYTES:
                raise RefusedError(413, {"title": "Form too long", "detail": "", "fix": "select fewer items"})
        fields = await in_thread(parse_qsl, body.decode("utf-8", "replace"), keep_blank_values=True)
        return FormData([(name, value) for name, value in fields])

    async def show(self, template: str, principal: Any, status: int = 200, **values: Any) -> Response:
        """Render a page for `principal`, the response of `/whoami`, or raise it if it is a RefusedError."""
        raise_refused(principal)
        query = [(name, value) for name, value in self.query if name != NOTICE]
        # Operators can only read in other teams.
        rank = _RANKS.get(principal["role"], 0) if principal and not self.api.team else 0
        return HTMLResponse(
            await in_thread(
                render,
                template,
                root=self.root,
                address=f"?{urlencode(query)}" if query else self.path.rpartition("/")[2] or "./",
                count_more=None if self.counts_more else f"?{urlencode([*query, ('count', 'more')])}",
                clock=self.clock,
                principal=principal,
                may_edit=rank >= 1,
                may_admin=rank >= 2,
                visited_team=self.api.team,
                here=self.path + (f"?{urlencode(query)}" if query else ""),
                notice=labels.notice(self.request.query_params.get(NOTICE, "")),
                key=uuid.uuid4().hex,
                files=_versions(),
                pages=PAGES,
                **values,
            ),
            status_code=status,
        )

    def redirect(self, path: str, notice: str = "", count: int = 1) -> Response:
        """Redirect after a form to a path relative to the front page, and show a message there."""
        address = f"{self.root or './'}{path}"
        if notice:
            address += ("&" if "?" in path else "?") + urlencode({NOTICE: f"{notice}.{count}"})
        return RedirectResponse(address, 303)


Handler = Callable[[Page], Awaitable[Response]]
Routes = tuple[tuple[str, str, Handler], ...]  # method, path and handler of each page or form


@cache
def _versions() -> dict[str, str]:
    """Return the URL of each static file, which contains a hash of its content."""
    names = ("console.css", "console.js", "icon.svg")
    return {name: f"{name}?{sha256(static_file(name)).hexdigest()[:8]}" for name in names}
