"""Tokens, the audit log and the current principal over HTTP.

A browser session is a cookie that contains a bearer token. The cookie has no `Path`, so browsers use the directory of
the request URL. This includes the path prefix of a gateway, which the API may not know.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from typing import Annotated, Any
from uuid import UUID

from pydantic import Field
from sqlalchemy import Connection

from tocsin.clock import to_micros
from tocsin.model.access import TEAM_PATTERN, Role, Scope
from tocsin.model.duration import Document, Flag, Seconds
from tocsin.model.responses import Out
from tocsin.store.access import audit, tokens
from tocsin_api.auth import tokens as access
from tocsin_api.auth.cookies import cookie
from tocsin_api.http.pagination import Cursor, Limit, PageQuery, Pager, paginate
from tocsin_api.http.query import Query, QueryInstant
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiError, ApiResponse, as_json, serialize

_TOKEN_PATTERN = r"^[A-Za-z0-9._~+/=-]+$"


class TokenBody(Document):
    """Token to create."""

    name: str = Field(
        min_length=1,
        max_length=128,
        description="Person or program that will use the token.",
        examples=["ci"],
    )
    role: Role = Field(Role.VIEWER, description="`viewer`, `editor` or `admin`.")
    team: str | None = Field(
        None,
        pattern=TEAM_PATTERN,
        description="Team of the token; default: your own. Only operators can create tokens for other teams.",
        examples=["billing"],
    )
    lasts_sec: Seconds | None = Field(
        31_536_000,
        gt=0,
        le=3_153_600_000,
        description="Lifetime in seconds; null: until the token is revoked.",
    )
    all_teams: Flag = Field(
        False, description="Let a viewer or editor of the operators' team read all teams."
    )


class TokenOut(Out):
    """Token without its text."""

    token_id: str
    name: str
    role: Role
    created_by: str
    created_at: datetime
    expires_at: datetime | None
    last_used_at: datetime | None
    revoked_at: datetime | None
    all_teams: bool = Field(False, description="Whether the token may read all teams.")
    token: str | None = Field(
        None, description="Text of the token, returned only once, when the token is created."
    )


class TokenPage(Out):
    """Page of the team's tokens, newest first."""

    items: list[TokenOut]
    next_cursor: str | None


class PrincipalOut(Out):
    """Current principal."""

    name: str
    namespace: str
    role: Role
    operator: bool = Field(description="Whether the caller may read all teams.")
    expires_at: datetime | None = Field(
        None,
        description="Expiry of the token; null for tokens without expiry and for tokens of an OpenID provider.",
    )


class AuditQuery(Query):
    """Filters of the audit log; entries must match all of them."""

    actor: Annotated[str | None, Field(None, max_length=256, description="Changes by this token or person.")]
    operation: Annotated[
        str | None,
        Field(None, max_length=64, description="Operation name, such as `createJob` or `pauseJob`."),
    ]
    target: Annotated[str | None, Field(None, max_length=512, description="Path of the changed resource.")]
    from_: QueryInstant | None = Field(None, alias="from", description="At or after this.")
    to: QueryInstant | None = Field(None, description="Before this.")
    limit: Limit
    cursor: Cursor


class AuditOut(Out):
    """Entry of the audit log."""

    at: datetime
    actor: str
    operation: str
    target: str
    reason: str | None
    change: Any = Field(description="Body of the request; for a PATCH, the merge patch.")
    request_id: str


class AuditPage(Out):
    """Page of the audit log, newest first."""

    items: list[AuditOut]
    next_cursor: str | None


def whoami(call: Call) -> ApiResponse:
    """GET /whoami"""
    return as_json(serialize(PrincipalOut, call.principal, expires_at=call.principal.expires_at))


def create_token(call: Call) -> ApiResponse:
    """POST /tokens"""
    body: TokenBody = call.body
    lifetime = None if body.lasts_sec is None else timedelta(seconds=body.lasts_sec)
    team = body.team or call.namespace
    if team != call.namespace and not call.principal.operator:
        raise ApiError(
            "forbidden",
            f"{call.principal.name} belongs to team {call.namespace} and cannot create tokens for team {team}",
            fix=f"ask an admin of {call.settings.operators}, the team that operates the cluster",
        )
    if body.all_teams and team != call.settings.operators:
        raise ApiError(
            "forbidden",
            f"only tokens of team {call.settings.operators} can read all teams, not those of team {team}",
            fix="leave out allTeams, or use the operators' team",
        )

    def work(conn: Connection) -> ApiResponse:
        token, text = tokens.create(
            conn, team, body.name, body.role, lasts=lifetime, by=call.principal.name, all_teams=body.all_teams
        )
        _record(call, conn, team, f"/tokens/{token.token_id}")
        return as_json(_token_out(call, token, token=str(text)), 201)

    return call.first_shard(work)


def _token_out(call: Call, row: tokens.Token, **fields: Any) -> Any:
    return serialize(TokenOut, row, all_teams=row.is_operator(call.settings.operators), **fields)


def list_tokens(call: Call) -> ApiResponse:
    """GET /tokens"""
    rows = call.first_shard(lambda conn: tokens.listing(conn, call.namespace))
    return paginate(
        call,
        TokenPage,
        rows,
        partial(_token_out, call),
        lambda token: f"{to_micros(token.created_at):017}{token.token_id}",
        descending=True,
    )


def revoke_token(call: Call) -> ApiResponse:
    """DELETE /tokens/{tokenId}"""

    def work(conn: Connection) -> ApiResponse:
        token_id = call.path["token_id"]
        team = tokens.revoke(conn, None if call.principal.operator else call.namespace, token_id)
        _record(call, conn, team, f"/tokens/{token_id}")
        return ApiResponse(status=204)

    return call.first_shard(work)


def _record(call: Call, conn: Connection, team: str, target: str) -> None:
    """Record the change in the audit logs of the caller's team and of the token's team."""
    change = call.audit_entry(target)
    teams = dict.fromkeys((call.namespace, team))
    audit.note(conn, [(audit.NO_PARTITION, replace(change, namespace=name)) for name in teams])


def audit_events(call: Call) -> ApiResponse:
    """GET /audit-events"""
    query = call.query_as(AuditQuery)
    pager = Pager(call, "audit")
    audit_filter = audit.AuditFilter(
        namespace=call.namespace,
        actor=query.actor,
        operation=query.operation,
        target=query.target,
        start=query.from_,
        end=query.to,
    )
    rows = audit.page(call.settings.shards, audit_filter, pager.position(UUID), pager.size)
    return pager.respond(AuditPage, rows, partial(serialize, AuditOut), lambda row: row.event_id)


class SessionBody(Document):
    """Token to log in with."""

    token: str = Field(
        max_length=3900,  # browsers drop cookies of more than 4 kB
        pattern=_TOKEN_PATTERN,
        description="Token of `tocsin token create`, or of the OpenID provider.",
    )


def create_session(call: Call) -> ApiResponse:
    """POST /session"""
    token = call.body.token
    principal = access.principal_of(call.settings, {"authorization": f"Bearer {token}"})
    return replace(
        whoami(replace(call, principal=principal)), headers={"set-cookie": cookie(token, call.headers)}
    )


def delete_session(call: Call) -> ApiResponse:
    """DELETE /session"""
    return ApiResponse(status=204, headers={"set-cookie": cookie("", call.headers)})


OPERATIONS = (
    Operation(
        "whoAmI",
        "GET",
        "/whoami",
        whoami,
        "Get the current principal",
        tag="access",
        response=PrincipalOut,
    ),
    Operation(
        "createSession",
        "POST",
        "/session",
        create_session,
        "Log a browser in: store a token in a cookie",
        tag="access",
        request=SessionBody,
        response=PrincipalOut,
        problems=("unauthenticated",),
        headers=("Set-Cookie",),
        needs=Scope.PUBLIC,
        secret=True,
    ),
    Operation(
        "deleteSession",
        "DELETE",
        "/session",
        delete_session,
        "Log a browser out",
        tag="access",
        status=204,
        headers=("Set-Cookie",),
        needs=Scope.PUBLIC,
    ),
    Operation(
        "createToken",
        "POST",
        "/tokens",
        create_token,
        "Create a token; its text is returned only once",
        tag="access",
        status=201,
        request=TokenBody,
        response=TokenOut,
        needs=Scope.ADMIN,
        for_teams=True,
    ),
    Operation(
        "listTokens",
        "GET",
        "/tokens",
        list_tokens,
        "List the team's tokens",
        tag="access",
        query=PageQuery,
        response=TokenPage,
        problems=("bad_cursor",),
        headers=("Link",),
        needs=Scope.ADMIN,
    ),
    Operation(
        "revokeToken",
        "DELETE",
        "/tokens/{token_id}",
        revoke_token,
        "Revoke a token",
        tag="access",
        status=204,
        problems=("not_found",),
        needs=Scope.ADMIN,
        for_teams=True,
    ),
    Operation(
        "listChanges",
        "GET",
        "/audit-events",
        audit_events,
        "List the audit log, newest first",
        tag="access",
        query=AuditQuery,
        response=AuditPage,
        problems=("bad_cursor",),
        headers=("Link",),
        needs=Scope.ADMIN,
    ),
)
