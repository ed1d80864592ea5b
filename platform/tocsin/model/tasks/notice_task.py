"""Task kind `notice`: the messages of a channel; see docs/guides/notifications.md."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Any

from pydantic import Field, JsonValue, field_validator, model_validator
from pydantic_core import PydanticCustomError

from tocsin.clock import to_micros
from tocsin.errors import Problem, ScheduleError
from tocsin.model.digits import ascii_digits
from tocsin.model.duration import Document
from tocsin.model.secret_reference import check_references, name_in
from tocsin.model.target_url import MAX_URL_LENGTH, url_fault
from tocsin.model.tasks.task_advice import no_effect
from tocsin.model.tasks.task_model import Fields, Submission, TaskModel
from tocsin.model.template import map_texts, variables
from tocsin.schedules.zones import zone_named

NAMES = ("key", "action", "event", "cause", "count", "jobs", "text", "title", "error", "scheduledAt", "url")
_ADDRESS = re.compile(
    r"[A-Za-z0-9.!#$%&'*+/=?^_`{|}~-]{1,64}@([A-Za-z0-9](?:[A-Za-z0-9-]*[A-Za-z0-9])?(?:\.[A-Za-z0-9-]+)*)"
)


class Quiet(Document):
    """Daily period without messages. What happens in it is reported at its end."""

    start: str = Field(
        alias="from", pattern=r"^([01]\d|2[0-3]):[0-5]\d$", description="Local time, such as `22:00`."
    )
    end: str = Field(
        alias="to", pattern=r"^([01]\d|2[0-3]):[0-5]\d$", description="Local time, such as `07:00`."
    )
    time_zone: str = Field("UTC", description="IANA time zone.")

    @field_validator("start", "end", mode="before")
    @classmethod
    def _normalize_digits(cls, time: Any) -> Any:
        return ascii_digits(time) if isinstance(time, str) else time

    @field_validator("time_zone")
    @classmethod
    def _known(cls, name: str) -> str:
        try:
            return zone_named(name).name
        except ScheduleError as error:
            kind: Any = error.code  # pydantic wants a literal
            raise PydanticCustomError(kind, "{detail}", {"detail": error.detail, "fix": error.fix}) from None

    def covers(self, now: datetime) -> bool:
        """Return whether the time is in the period, which may include midnight."""
        try:
            offset = zone_named(self.time_zone).offset(to_micros(now) // 1_000_000)
        except ScheduleError:  # a zone that only a newer release knows
            offset = 0
        local = f"{now + timedelta(seconds=offset):%H:%M}"
        start = self.start
        end = self.end
        return start <= local < end if start <= end else local >= start or local < end


class NoticeTask(TaskModel):
    """Messages of a channel: to exactly one of Slack, a webhook, or e-mail addresses."""

    slack: str | None = Field(
        None,
        max_length=MAX_URL_LENGTH,
        description="URL of an incoming webhook of Slack; may be `${secret:NAME}`.",
    )
    webhook: str | None = Field(
        None,
        max_length=MAX_URL_LENGTH,
        description="URL that receives messages as JSON; may be `${secret:NAME}`.",
    )
    email: tuple[str, ...] | None = Field(None, min_length=1, max_length=50, description="E-mail addresses.")
    json_body: JsonValue = Field(
        None,
        alias="json",
        description="Body for the webhook instead of the usual one. Its texts may contain {{ key }}, {{ action }}, "
        "{{ event }}, {{ cause }}, {{ count }}, {{ jobs }}, {{ text }}, {{ title }}, {{ error }}, "
        "{{ scheduledAt }}, {{ url }} and ${secret:NAME}.",
    )
    quiet: Quiet | None = Field(None, description="Daily period without messages.")

    @field_validator("slack", "webhook")
    @classmethod
    def _check_url(cls, url: str | None) -> str | None:
        check_references(url)
        if url is None or name_in(url):
            return url
        if "{secret:" in url or "{{" in url:
            raise PydanticCustomError(
                "notice_url",
                "only the whole URL can be a secret",
                {"fix": "store the complete URL: tocsin secret set NAME"},
            )
        if fault := url_fault(url):
            kind: Any = fault.code
            raise PydanticCustomError(kind, "{detail}", {"detail": fault.detail, "fix": fault.fix})
        return url

    @field_validator("email", mode="before")
    @classmethod
    def _as_list(cls, value: Any) -> Any:
        return [value] if isinstance(value, str) else value

    @field_validator("email")
    @classmethod
    def _addresses(cls, addresses: tuple[str, ...] | None) -> tuple[str, ...] | None:
        for address in addresses or ():
            if not _ADDRESS.fullmatch(address):
                raise PydanticCustomError(
                    "mail_address",
                    "{address} is not a valid e-mail address",
                    {"address": repr(address[:80]), "fix": "write it like team@example.com"},
                )
        return addresses

    @field_validator("json_body")
    @classmethod
    def _check_templates(cls, value: Any) -> Any:
        check_references(value)

        def check(text: str) -> str:
            for variable in variables(text):
                if variable.name not in NAMES:
                    raise PydanticCustomError(
                        "template_name",
                        "{name} is not a variable of messages",
                        {"name": repr(variable.name[:80]), "fix": f"write one of {', '.join(NAMES)}"},
                    )
            return text

        return map_texts(value, check)

    @model_validator(mode="after")
    def _one_target(self) -> NoticeTask:
        targets = [name for name in ("slack", "webhook", "email") if getattr(self, name) is not None]
        if len(targets) != 1:
            raise PydanticCustomError(
                "notice_target",
                "a notice needs exactly one of slack, webhook and email (found: {found})",
                {"found": ", ".join(targets) or "none", "fix": "use a channel of its own for each target"},
            )
        if self.json_body is not None and self.webhook is None:
            raise PydanticCustomError(
                "notice_json",
                "json is only for a webhook",
                {"at": "json", "fix": "remove json, or use webhook"},
            )
        return self

    @property
    def domains(self) -> list[str]:
        """Return the domains of the e-mail addresses."""
        return sorted({address.rpartition("@")[2].lower() for address in self.email or ()})

    def refusals(self, submission: Submission) -> list[Problem]:
        """Refuse e-mail addresses that are not allowed, or that the model only accepts for stored channels."""
        pointer = "#/task/notice/email"
        for address in self.email or ():
            if len(address) > 254 or not all(address.partition("@")[0].split(".")):
                detail = f"{address[:80]!r} is not a valid e-mail address"
                fix = "write it like team@example.com"
                return [Problem(pointer=pointer, code="mail_address", detail=detail, fix=fix)]
        if refused := set(self.domains) - submission.settings.allowed_mail_domains:
            detail = f"mail to {', '.join(sorted(refused))} is not allowed"
            fix = "use an address in an allowed domain, or ask the operator to add it to TOCSIN_MAIL_DOMAINS"
            return [Problem(pointer=pointer, code="mail_domain", detail=detail, fix=fix)]
        return []

    @classmethod
    def warnings(cls, job: Fields, task: Fields) -> Iterator[Problem]:
        if task["quiet"] and task["quiet"]["from"] == task["quiet"]["to"]:
            yield no_effect("task/notice/quiet", "if it ends when it begins", "write two different times")

    @classmethod
    def unchecked_fields(cls, task: Fields) -> Fields:
        return {name: value for name, value in task.items() if name != "json"}
