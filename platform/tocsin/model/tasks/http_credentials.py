"""Credentials of an HTTP task: `auth` and `tls`. Secret values are references, never written out."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import AfterValidator, Field, model_validator
from pydantic_core import PydanticCustomError

from tocsin.model.duration import Document
from tocsin.model.secret_reference import check_references, name_in
from tocsin.model.target_url import MAX_URL_LENGTH, url_fault


def _a_reference(text: str) -> str:
    if name_in(text) is None:
        raise PydanticCustomError(
            "secret_wanted",
            "this is not a reference to a secret",
            {"fix": "store the value with `tocsin secret set NAME`, and write ${secret:NAME} here"},
        )
    check_references(text)
    return text


def _may_refer(text: str) -> str:
    check_references(text)
    return text


Reference = Annotated[str, AfterValidator(_a_reference), Field(max_length=200)]
Text = Annotated[str, AfterValidator(_may_refer), Field(min_length=1, max_length=1000)]


def _callable(url: str) -> str:
    fault = url_fault(url)
    if fault is not None:
        kind: Any = fault.code  # pydantic wants a literal
        raise PydanticCustomError(kind, "{detail}", {"detail": fault.detail, "fix": fault.fix})
    return url


class BasicAuth(Document):
    """User and password (RFC 7617)."""

    username: Text = Field(description="User name, without `:`; may contain ${secret:NAME}.")
    password: Reference = Field(description="${secret:NAME}.")


class ClientCredentials(Document):
    """Access token by OAuth 2.0 client credentials (RFC 6749, 4.4), cached until it expires or is refused."""

    token_url: Annotated[str, AfterValidator(_callable)] = Field(
        max_length=MAX_URL_LENGTH, description="Token endpoint."
    )
    client_id: Text = Field(description="Client ID; may contain ${secret:NAME}.")
    client_secret: Reference = Field(description="${secret:NAME}.")
    scope: str | None = Field(None, max_length=1000, description="Scopes, separated by spaces.")
    audience: str | None = Field(None, max_length=1000, description="Audience, for servers that require one.")
    client_auth: Literal["basic", "body"] = Field(
        "basic", description="Send ID and secret in a Basic header (`basic`) or in the request `body`."
    )


class HttpAuth(Document):
    """Content of the Authorization header: exactly one method."""

    bearer: Reference | None = Field(None, description="Bearer token: ${secret:NAME}.")
    basic: BasicAuth | None = None
    oauth2: ClientCredentials | None = None

    @model_validator(mode="after")
    def _one_method(self) -> HttpAuth:
        if sum(method is not None for method in (self.bearer, self.basic, self.oauth2)) != 1:
            raise PydanticCustomError(
                "http_auth_ways",
                "auth must have exactly one method",
                {"fix": "use one of bearer, basic and oauth2"},
            )
        return self


class ClientTls(Document):
    """Client certificate and trusted certificates for https."""

    certificate: Reference | None = Field(
        None, description="Client certificate with its chain, PEM: ${secret:NAME}."
    )
    key: Reference | None = Field(
        None, description="Private key of the certificate without a password, PEM: ${secret:NAME}."
    )
    ca: Reference | None = Field(
        None,
        description="Trusted CA certificates, PEM, instead of those of the system: ${secret:NAME}.",
    )

    @model_validator(mode="after")
    def _complete(self) -> ClientTls:
        if (self.certificate is None) != (self.key is None):
            missing = "key" if self.key is None else "certificate"
            raise PydanticCustomError(
                "http_tls_half",
                "certificate and key must be set together",
                {"at": missing, "fix": f"add {missing}, or remove the other one"},
            )
        if self.certificate is None and self.ca is None:
            raise PydanticCustomError(
                "http_tls_empty",
                "tls is empty",
                {"fix": "set certificate and key, or ca, or remove tls"},
            )
        return self
