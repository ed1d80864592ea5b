"""Tokens of the API, in the first shard. Of a token's secret only the hash is stored.

Weakness: while the first shard is down, only tokens that an API process has cached are accepted.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any
from uuid import uuid4

from sqlalchemy import Connection, func, insert, select, update

from tocsin.errors import NotFoundError
from tocsin.model.access import Role, TokenText, new_token
from tocsin.store.access import audit
from tocsin.store.schema.tables import tokens
from tocsin.store.shards.transactions import database_now

COMMAND_LINE = "the command line"  # in `created_by` and in the audit log
USED_EVERY = timedelta(minutes=1)  # resolution of `last_used_at`


@dataclass(frozen=True, slots=True, kw_only=True)
class Token:
    """Token without its secret."""

    token_id: str
    namespace: str
    name: str
    role: Role
    created_by: str
    created_at: datetime
    expires_at: datetime | None
    last_used_at: datetime | None
    revoked_at: datetime | None
    all_teams: bool | None  # None: created when no grant was needed

    def is_operator(self, operators: str) -> bool:
        """Return whether the token may read all teams; `operators` is the team of TOCSIN_OPERATORS."""
        return self.namespace == operators and (self.role is Role.ADMIN or self.all_teams is not False)

    def valid_at(self, now: datetime) -> bool:
        """Return whether the token is neither revoked nor expired."""
        return self.revoked_at is None and (self.expires_at is None or now < self.expires_at)


_PUBLIC = tuple(column for column in tokens.c if column.name != "hash")


def create(
    conn: Connection,
    namespace: str,
    name: str,
    role: Role,
    *,
    lasts: timedelta | None,
    by: str,
    all_teams: bool = False,
) -> tuple[Token, TokenText]:
    """Create a token; return it with its text, which is not stored."""
    text = new_token()
    now = database_now(conn)
    row = insert(tokens).values(
        token_id=text.token_id,
        namespace=namespace,
        name=name,
        role=str(role),
        hash=text.hash,
        created_by=by,
        created_at=now,
        expires_at=None if lasts is None else now + lasts,
        all_teams=all_teams,
    )
    return _token(conn.execute(row.returning(*_PUBLIC)).one()), text


def create_locally(
    conn: Connection, namespace: str, name: str, role: Role, *, lasts: timedelta, all_teams: bool = False
) -> TokenText:
    """Create a token without the API, for `tocsin token create --here`; the team's audit log shows it."""
    token, text = create(conn, namespace, name, role, lasts=lasts, by=COMMAND_LINE, all_teams=all_teams)
    change = audit.Change(
        namespace=namespace,
        actor=COMMAND_LINE,
        operation="createToken",
        target=f"/tokens/{token.token_id}",
        request_id=str(uuid4()),
        change={"name": name, "role": str(role), "lastsSec": lasts.total_seconds()}
        | ({"allTeams": True} if all_teams else {}),
    )
    audit.note(conn, [(audit.NO_PARTITION, change)])
    return text


def recognise(conn: Connection, text: TokenText) -> Token | None:
    """Return the token if it is valid, and update its last use. Index: tokens_pkey."""
    row = conn.execute(select(tokens).where(tokens.c.token_id == text.token_id)).first()
    if row is None or not text.fits(row.hash):
        return None
    now = database_now(conn)
    token = _token(row)
    if not token.valid_at(now):
        return None
    if token.last_used_at is None or now - token.last_used_at > USED_EVERY:
        conn.execute(update(tokens).where(tokens.c.token_id == text.token_id).values(last_used_at=now))
    return token


def listing(conn: Connection, namespace: str) -> list[Token]:
    """Return the tokens of a team, newest first, expired and revoked ones included."""
    statement = select(*_PUBLIC).where(tokens.c.namespace == namespace).order_by(tokens.c.created_at.desc())
    return [_token(row) for row in conn.execute(statement)]


def revoke(conn: Connection, namespace: str | None, token_id: str) -> str:
    """Revoke a token of this team, or of any team if None; return its team. Raises NotFoundError."""
    statement = update(tokens).where(tokens.c.token_id == token_id)
    if namespace is not None:
        statement = statement.where(tokens.c.namespace == namespace)
    revoked_at = func.coalesce(tokens.c.revoked_at, func.clock_timestamp())
    team = conn.execute(statement.values(revoked_at=revoked_at).returning(tokens.c.namespace)).scalar()
    if team is None:
        raise NotFoundError(f"token {token_id[:40]!r} not found")
    return str(team)


def _token(row: Any) -> Token:
    values: dict[str, Any] = {name: value for name, value in row._mapping.items() if name != "hash"}
    values["role"] = Role(values["role"])
    return Token(**values)
