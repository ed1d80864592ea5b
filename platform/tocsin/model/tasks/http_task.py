"""Task kind `http`: one call of a URL; see docs/guides/http-jobs.md."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Literal

from pydantic import Field, JsonValue, field_validator, model_validator
from pydantic_core import PydanticCustomError

from tocsin.errors import Problem
from tocsin.model.digits import ascii_digits
from tocsin.model.duration import Flag, Whole
from tocsin.model.secret_reference import check_references
from tocsin.model.target_url import MAX_URL_LENGTH, UrlFault, url_fault
from tocsin.model.tasks.http_credentials import ClientTls, HttpAuth
from tocsin.model.tasks.polling import Polling
from tocsin.model.tasks.task_advice import no_effect, unreplaced_secrets
from tocsin.model.tasks.task_model import Example, Fields, Submission, TaskModel
from tocsin.model.template import (
    NAMES,
    check_json_template,
    check_template,
    fill,
    upstream_names,
    uses_previous_time,
)

_TOKEN = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]{1,200}")  # RFC 9110, 5.6.2
_STATUS = re.compile(r"[1-5]xx|[1-5]\d\d")
_TEMPLATE_FIELDS = ("url", "headers", "body", "json", "poll")
# Set by the runner, like all `Tocsin-*` headers; a job cannot override them (docs/reference/http-tasks.md).
RESERVED_HEADERS = frozenset({"host", "content-length", "transfer-encoding", "connection", "idempotency-key"})


def _host_end(url: str) -> int:
    """Return the position where the path, the query or the fragment of an absolute URL begins."""
    return next((match.start() for match in re.finditer(r"[/?#]", url) if match.start() > 7), len(url))


class HttpTask(TaskModel):
    """HTTP call. It succeeds with an expected status within the job's timeout."""

    example = Example(1, "HTTP call", {"method": "POST", "url": "https://example.com/reports"})

    url: str = Field(
        max_length=MAX_URL_LENGTH,
        description="Absolute http or https URL; path and query may contain template variables and ${secret:NAME}.",
        examples=["https://billing.internal/close"],
    )
    method: Literal["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"] = Field("POST")
    headers: dict[str, str] = Field(
        default_factory=dict,
        max_length=64,
        description="Request headers; may contain template variables such as {{ runId }}, and ${secret:NAME}.",
    )
    body: str | None = Field(
        None, max_length=262_144, description="Request body as text; may contain the same."
    )
    json_body: JsonValue = Field(
        None,
        alias="json",
        description="Request body as JSON; sets the content type. Its texts may contain the same.",
    )
    auth: HttpAuth | None = Field(None, description="Authorization header: one of bearer, basic, oauth2.")
    tls: ClientTls | None = Field(None, description="Client certificate and trusted certificates for https.")
    expect_status: tuple[str, ...] = Field(
        ("2xx",), min_length=1, max_length=50, description="Statuses that count as success: `200`, `2xx`."
    )
    follow_redirects: Flag = Field(
        False,
        description="Follow redirects. The job's headers and body are not sent to another origin.",
    )
    completion: Literal["answer", "callback", "poll"] = Field(
        "answer",
        description="Meaning of a 202: the call is complete (`answer`), the target reports the result later with a "
        "`callback`, or it is polled for the result (`poll`).",
    )
    poll: Polling | None = Field(None, description="Polling options for `completion: poll`.")
    max_redirects: Whole = Field(5, ge=1, le=20, description="Maximum redirects in one attempt.")

    @field_validator("expect_status", mode="before")
    @classmethod
    def _as_text(cls, value: Any) -> Any:
        items = value if isinstance(value, (list, tuple)) else [value]
        return tuple(ascii_digits(str(item)).lower() for item in items)

    @field_validator("expect_status")
    @classmethod
    def _check_statuses(cls, value: tuple[str, ...]) -> tuple[str, ...]:
        for item in value:
            if not _STATUS.fullmatch(item):
                raise PydanticCustomError(
                    "http_expect_status",
                    "{item} is not a status",
                    {"item": item, "fix": "use for example 200 or 2xx"},
                )
        return value

    @field_validator("url")
    @classmethod
    def _check_url(cls, url: str) -> str:
        check_template(url)
        fault = url_fault(fill(url, dict.fromkeys(NAMES, "x")))
        if "{secret:" in url[: _host_end(url)]:
            fault = UrlFault(
                code="secret_place",
                detail="scheme, host and port of a URL cannot contain secrets",
                fix="write them out, and use ${secret:…} only in the path or the query",
            )
        elif "{{" in url[: _host_end(url)]:
            fault = UrlFault(
                code="http_url_template",
                detail="scheme, host and port of a URL cannot contain template variables",
                fix="write them out, and use {{ … }} only in the path or the query",
            )
        if fault is not None:
            kind: Any = fault.code  # pydantic wants a literal
            raise PydanticCustomError(kind, "{detail}", {"detail": fault.detail, "fix": fault.fix})
        check_references(url)
        return url

    @field_validator("headers")
    @classmethod
    def _check_characters(cls, headers: dict[str, str]) -> dict[str, str]:
        for name, text in headers.items():
            if not _TOKEN.fullmatch(name) or len(text) > 8192 or re.search(r"[^\t\x20-\x7e\x80-\xff]", text):
                raise PydanticCustomError(
                    "http_header",
                    "header {name} cannot be sent",
                    {"name": name[:80], "fix": "use the characters of RFC 9110"},
                )
            check_template(text, at=name)
            check_references(text, at=name)
            if name.lower() in RESERVED_HEADERS or name.lower().startswith("tocsin-"):
                raise PydanticCustomError(
                    "http_header_reserved",
                    "header {name} is set by tocsin",
                    {"name": name, "fix": f"remove {name}"},
                )
        return headers

    @field_validator("body", "json_body")
    @classmethod
    def _check_templates(cls, value: Any) -> Any:
        check_json_template(value)
        check_references(value)
        return value

    @model_validator(mode="after")
    def _polls_only(self) -> HttpTask:
        if self.poll is not None and self.completion != "poll":
            raise PydanticCustomError(
                "http_poll",
                "poll is set, but the target is not polled",
                {"at": "poll", "fix": "add completion: poll"},
            )
        return self

    @model_validator(mode="after")
    def _one_identity(self) -> HttpTask:
        if self.auth is not None and "authorization" in {name.lower() for name in self.headers}:
            raise PydanticCustomError(
                "http_two_auths",
                "auth and an Authorization header are both set",
                {"at": "auth", "fix": "keep one of them"},
            )
        if self.tls is not None and not self.url.lower().startswith("https:"):
            raise PydanticCustomError(
                "http_tls_plain",
                "tls needs an https URL",
                {"at": "tls", "fix": "use https:// in url, or remove tls"},
            )
        return self

    @model_validator(mode="after")
    def _one_body(self) -> HttpTask:
        if self.body is not None and self.json_body is not None:
            raise PydanticCustomError(
                "http_two_bodies", "body and json are both set", {"fix": "keep one of body and json"}
            )
        return self

    def refusals(self, submission: Submission) -> list[Problem]:
        """Check only IP addresses and `localhost`; workers resolve host names."""
        if not (refusal := submission.settings.egress.refused_url(self.url)):
            return []
        detail, fix = refusal
        return [Problem(pointer="#/task/http/url", code="target_refused", detail=detail, fix=fix)]

    def upstream_jobs(self) -> set[str]:
        return upstream_names((self.json_body, self.body))

    def needs_previous_time(self) -> bool:
        return uses_previous_time(self.model_dump(mode="json"))

    @classmethod
    def warnings(cls, job: Fields, task: Fields) -> Iterator[Problem]:
        if task["maxRedirects"] != cls.model_fields["max_redirects"].default and not task["followRedirects"]:
            yield no_effect("task/http/maxRedirects", "without followRedirects", "add followRedirects: true")
        oauth = (task["auth"] or {}).get("oauth2") or {}
        fields = {name: oauth.get(name) for name in ("tokenUrl", "scope", "audience")}
        yield from unreplaced_secrets(fields, "#/task/http/auth/oauth2", "write the value itself")

    @classmethod
    def unchecked_fields(cls, task: Fields) -> Fields:
        fields = {name: value for name, value in task.items() if name not in _TEMPLATE_FIELDS}
        if task["auth"]:  # the name of a user or client may have variables
            fields["auth"] = {**(task["auth"]["oauth2"] or {}), "clientId": None}
        return fields
