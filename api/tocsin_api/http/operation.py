"""Row of the table of operations, from which routes, validation and the OpenAPI document are generated."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import KW_ONLY, dataclass

from pydantic import BaseModel

from tocsin.model.access import Scope
from tocsin_api.http.request import Call
from tocsin_api.http.responses import ApiResponse

Handler = Callable[[Call], ApiResponse] | Callable[[Call], Awaitable[ApiResponse]]
KEY_PROBLEMS = ("key_in_flight", "key_reused", "bad_header")  # of requests with an Idempotency-Key
PATCH = "merge-patch"  # a body that is validated after merging


@dataclass(frozen=True, slots=True)
class Operation:
    """Method of a path. `problems` lists its problem codes in addition to those that every operation can return."""

    name: str
    method: str
    path: str
    handler: Handler
    summary: str
    _: KW_ONLY
    tag: str
    status: int = 200
    alternate_status: int | None = None  # with the same body: the item existed already, or a dry run
    request: type[BaseModel] | str | None = None
    query: type[BaseModel] | None = None
    response: type[BaseModel] | None = None
    problems: tuple[str, ...] = ()
    headers: tuple[str, ...] = ()  # response headers
    idempotent: bool = False  # accepts Idempotency-Key
    conditional: bool = False  # accepts If-Match
    token: bool = False  # requires Tocsin-Callback-Token
    streams: bool = False  # the handler is called repeatedly until the response is final
    waits: bool = False  # with `waitSec` the handler is called repeatedly until the response is final
    needs: Scope | None = None  # default: READ for GET, WRITE for other methods
    secret: bool = False  # the body is left out of the audit log
    for_teams: bool = False  # operators may make this change on behalf of another team

    @property
    def scope(self) -> Scope:
        """Permission that the caller needs."""
        if self.token:
            return Scope.PUBLIC  # the callback token of the attempt is sufficient
        return self.needs or (Scope.READ if self.method == "GET" else Scope.WRITE)

    @property
    def changes(self) -> bool:
        """Whether calls are recorded in the audit log."""
        return self.method != "GET" and self.scope not in (Scope.PUBLIC, Scope.READ)

    @property
    def parameters(self) -> list[str]:
        """Names of the path parameters."""
        return [part[1:-1] for part in self.path.split("/") if part.startswith("{")]
