"""In-process client of the API for pages, with the permissions of the user who requested the page.

Each call is an ASGI request to the API's own routes. Roles, quotas, the audit log, metrics and limits therefore apply
as for any other client.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

from anyio import create_task_group
from starlette.requests import Request
from starlette.types import ASGIApp, Message

from tocsin_api.dispatch import BRIEF, SLASH

TEAM = "tocsin_team"  # cookie with the team that an operator looks at
_FORWARDED = ("authorization", "tocsin-team")
Parameters = Iterable[tuple[str, Any]]


class RefusedError(Exception):
    """Error response of the API, with its problem document."""

    def __init__(self, status: int, problem: dict[str, Any]) -> None:
        super().__init__(problem.get("detail", ""))
        self.status = status
        self.code = str(problem.get("code", ""))
        self.problem = problem


@dataclass(frozen=True, slots=True)
class GetRequest:
    """GET request to the API."""

    path: str
    parameters: Parameters = ()


class ApiClient:
    """API client with the credentials of a page request."""

    def __init__(self, api: ASGIApp, request: Request, *, is_brief: bool = True) -> None:
        self._api = api
        self._is_brief = is_brief
        self._request = request
        team = request.cookies.get(TEAM, "")
        self.team = team if team.isascii() and team.isprintable() else ""

    def with_large_values(self) -> ApiClient:
        """Return a client whose responses have no placeholders for the large values of workflows."""
        return ApiClient(self._api, self._request, is_brief=False)

    async def get(self, path: str, parameters: Parameters = ()) -> Any:
        """Send a GET request and return the response body. Raises RefusedError."""
        return await self._call("GET", path, parameters, None)

    async def send(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        key: str = "",
        version: str = "",
        dry_run: bool = False,
        parameters: Parameters = (),
    ) -> Any:
        """Send a request that changes data, and return the response body. Raises RefusedError.

        `key`: idempotency key. `version`: required current version of the job. `dry_run`: validate only.
        """
        headers = {"idempotency-key": key, "if-match": f'"{version}"' if version else ""}
        return await self._call(
            method, path, [*parameters, ("dryRun", "true" if dry_run else "")], body, headers
        )

    async def gather(self, **requests: GetRequest) -> dict[str, Any]:
        """Send GET requests concurrently, and return the response body or the RefusedError of each."""
        responses: dict[str, Any] = {}

        async def fetch(name: str, request: GetRequest) -> None:
            try:
                responses[name] = await self.get(request.path, request.parameters)
            except RefusedError as error:
                responses[name] = error

        async with create_task_group() as tasks:
            for name, request in requests.items():
                tasks.start_soon(fetch, name, request)
        return responses

    async def _call(
        self,
        method: str,
        path: str,
        parameters: Parameters,
        body: Any,
        headers: Mapping[str, str] | None = None,
    ) -> Any:
        content = b"" if body is None else json.dumps(body, ensure_ascii=False).encode()
        chunks: list[bytes] = []
        status = 0

        async def receive() -> Message:
            return {"type": "http.request", "body": content, "more_body": False}

        async def send(message: Message) -> None:
            nonlocal status
            if message["type"] == "http.response.start":
                status = message["status"]
            else:
                chunks.append(message.get("body", b""))

        scope = self._scope(method, path, parameters, bool(content))
        scope["headers"] += [
            (name.encode(), value.encode()) for name, value in (headers or {}).items() if value
        ]
        await self._api(scope, receive, send)
        response = b"".join(chunks)
        value: Any = json.loads(response) if response else None
        if status >= 400:
            raise RefusedError(status, value or {})
        return value

    def _scope(self, method: str, path: str, parameters: Parameters, has_body: bool) -> dict[str, Any]:
        request_headers = self._request.headers
        headers = [
            (name.encode(), request_headers[name].encode("latin-1"))
            for name in _FORWARDED
            if name in request_headers
        ]
        if self.team and path != "/session":
            headers.append((b"tocsin-team", self.team.encode()))
        if has_body:
            media_type = b"application/merge-patch+json" if method == "PATCH" else b"application/json"
            headers.append((b"content-type", media_type))
        query = urlencode([(name, value) for name, value in parameters if value not in (None, "")])
        return {
            **{
                name: self._request.scope.get(name) for name in ("http_version", "scheme", "client", "server")
            },
            "type": "http",
            "method": method,
            "path": path,
            "raw_path": quote(path).encode(),
            "root_path": "",
            "query_string": query.encode(),
            "headers": headers,
            BRIEF: self._is_brief,
            "tocsin.request_id": self._request.scope.get("tocsin.request_id", "unknown"),
        }


def raise_refused(*responses: Any) -> None:
    """Raise the first RefusedError among the results of `ApiClient.gather`."""
    for response in responses:
        if isinstance(response, RefusedError):
            raise response


def segment(text: str) -> str:
    """Encode the slashes of an ID, so that it is a single path segment."""
    return text.replace("/", SLASH)


def flat(parameters: Mapping[str, Any]) -> list[tuple[str, Any]]:
    """Return query parameters as pairs; a list becomes a pair for each item."""
    return [
        (name, item)
        for name, value in parameters.items()
        for item in (value if isinstance(value, list | tuple) else [value])
    ]
