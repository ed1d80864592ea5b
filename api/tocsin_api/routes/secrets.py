"""Secrets over HTTP: set, list, delete and re-encrypt. Their values cannot be read.

No response and no log line contains a value, including errors about invalid values.
"""

from __future__ import annotations

from datetime import datetime
from functools import partial
from typing import Any

from pydantic import Field, SecretStr, field_validator
from pydantic_core import PydanticCustomError

from tocsin.model.access import Scope
from tocsin.model.duration import Document
from tocsin.model.responses import Out
from tocsin.model.secret_reference import NAME_FIX, SECRET_NAME
from tocsin.security.masking import SHORTEST_VALUE
from tocsin.store.secrets import records, uses
from tocsin_api.http.bodies import EmptyBody
from tocsin_api.http.pagination import PageQuery, paginate
from tocsin_api.http.query import Flag, Query
from tocsin_api.http.request import Call, Operation
from tocsin_api.http.responses import ApiResponse, as_json, invalid, serialize
from tocsin_api.routes import quotas

MAX_VALUE_LENGTH = 32_768  # characters


class SecretBody(Document):
    """New value of a secret."""

    value: SecretStr = Field(
        description=f"Value with {SHORTEST_VALUE} to {MAX_VALUE_LENGTH} characters. It is never returned."
    )

    @field_validator("value", mode="before")
    @classmethod
    def _check_value(cls, value: Any) -> Any:
        """Validate the value with custom errors, since pydantic's errors contain the input."""
        if not isinstance(value, str):
            raise PydanticCustomError(
                "secret_value", "the value is not a string", {"fix": "send a JSON string"}
            )
        if not SHORTEST_VALUE <= len(value) <= MAX_VALUE_LENGTH:
            is_long = len(value) > MAX_VALUE_LENGTH
            detail = (
                "the value is too long" if is_long else "the value is too short to be masked in run output"
            )
            fix = f"send {SHORTEST_VALUE} to {MAX_VALUE_LENGTH} characters"
            raise PydanticCustomError("secret_value", "{detail}", {"detail": detail, "fix": fix})
        return value


class ForceQuery(Query):
    """Deletion of secrets that jobs use."""

    force: Flag = Field(
        False, description="Delete the secret even if jobs refer to it. Their runs will fail."
    )


class SecretOut(Out):
    """Secret without its value."""

    name: str
    version: int = Field(description="Version, incremented by every new value.")
    key_id: str = Field(description="ID of the operator's key that the secret is encrypted with.")
    created_at: datetime
    updated_at: datetime


class SecretPage(Out):
    """Page of secrets, sorted by name."""

    items: list[SecretOut]
    next_cursor: str | None


class RotatedOut(Out):
    """Result of re-encrypting all secrets."""

    rewrapped: int = Field(description="Number of secrets that were encrypted with another key.")
    key_id: str = Field(description="ID of the key that all secrets are encrypted with now.")


def put(call: Call) -> ApiResponse:
    """PUT /secrets/{secretName}"""
    name = _name(call)
    namespace = call.namespace
    value = call.body.value.get_secret_value()
    partition = records.partition_of_secret(namespace, name)
    write = partial(records.put, keys=call.settings.secret_keys, namespace=namespace, name=name, value=value)
    secret = call.audited(partition, quotas.within_quota(call, "secrets", partition, write))
    return as_json(serialize(SecretOut, secret))


def index(call: Call) -> ApiResponse:
    """GET /secrets"""
    secrets = records.listing(call.settings.shards, call.namespace)
    return paginate(call, SecretPage, secrets, partial(serialize, SecretOut), lambda secret: secret.name)


def delete(call: Call) -> ApiResponse:
    """DELETE /secrets/{secretName}"""
    name = _name(call)
    namespace = call.namespace
    if not call.query_as(ForceQuery).force:
        uses.check_unused(call.settings.shards, namespace, name)
    call.audited(
        records.partition_of_secret(namespace, name), lambda conn: records.remove(conn, namespace, name)
    )
    return ApiResponse(status=204)


def rotate(call: Call) -> ApiResponse:
    """POST /secrets/rotate"""
    keys = call.settings.secret_keys
    count = records.rewrap(call.settings.shards, keys)
    call.record_change()
    return as_json(serialize(RotatedOut, rewrapped=count, key_id=keys.current))


def _name(call: Call) -> str:
    name = call.path["secret_name"]
    if not SECRET_NAME.fullmatch(name):
        raise invalid("secretName", "secret_name", "this is not a valid secret name", NAME_FIX)
    return name


OPERATIONS = (
    Operation(
        "listSecrets",
        "GET",
        "/secrets",
        index,
        "List secrets, without values",
        tag="secrets",
        query=PageQuery,
        response=SecretPage,
        problems=("bad_cursor",),
        headers=("Link",),
    ),
    Operation(
        "setSecret",
        "PUT",
        "/secrets/{secret_name}",
        put,
        "Create a secret, or set its next value",
        tag="secrets",
        request=SecretBody,
        response=SecretOut,
        problems=("secret_key",),
        needs=Scope.ADMIN,
        secret=True,
    ),
    Operation(
        "deleteSecret",
        "DELETE",
        "/secrets/{secret_name}",
        delete,
        "Delete a secret",
        tag="secrets",
        status=204,
        query=ForceQuery,
        problems=("not_found", "secret_in_use"),
        needs=Scope.ADMIN,
    ),
    Operation(
        "rotateSecrets",
        "POST",
        "/secrets/rotate",
        rotate,
        "Re-encrypt all secrets with the operator's current key",
        tag="secrets",
        request=EmptyBody,
        response=RotatedOut,
        problems=("secret_key",),
        needs=Scope.CLUSTER,
    ),
)
