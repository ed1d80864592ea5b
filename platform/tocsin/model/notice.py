"""Notifications: the task of a channel, the field `notify` of a job, and the text of a message. Pure.

A channel is a job without a schedule whose task is a `notice`. Its runs deliver messages, so it can be paused, has
retries, limits and a history, and belongs to a team like any other job.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Literal

from pydantic import Field, JsonValue, field_validator, model_validator
from pydantic_core import PydanticCustomError

from tocsin.clock import to_micros
from tocsin.errors import ScheduleError
from tocsin.model.duration import Document
from tocsin.model.secret_reference import check_references, fill_secrets, name_in
from tocsin.model.target_url import LONGEST_URL, url_fault
from tocsin.model.template import fill, map_texts
from tocsin.schedules.zones import zone_named

Event = Literal["failure", "recovery", "breach", "missed", "pause"]
EVENTS: tuple[Event, ...] = ("failure", "recovery", "breach", "missed")  # default
SHOWN = 20  # jobs named in a message
NAMES = ("key", "action", "event", "cause", "count", "jobs", "text")
_VARIABLE = re.compile(r"\{\{(.*?)\}\}", re.DOTALL)
_ADDRESS = re.compile(
    r"[A-Za-z0-9.!#$%&'*+/=?^_`{|}~-]{1,64}@([A-Za-z0-9](?:[A-Za-z0-9-]*[A-Za-z0-9])?(?:\.[A-Za-z0-9-]+)*)"
)
_DOLLARS = re.compile(r"(\$+)(\{secret:)")


class Quiet(Document):
    """Daily period without messages. What happens in it is reported in one message at its end."""

    start: str = Field(
        alias="from", pattern=r"^([01]\d|2[0-3]):[0-5]\d$", description="Local time, such as `22:00`."
    )
    end: str = Field(
        alias="to", pattern=r"^([01]\d|2[0-3]):[0-5]\d$", description="Local time, such as `07:00`."
    )
    time_zone: str = Field("UTC", description="IANA time zone.")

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
        local, start, end = f"{now + timedelta(seconds=offset):%H:%M}", self.start, self.end
        return start <= local < end if start <= end else local >= start or local < end


class NoticeTask(Document):
    """Messages of a channel: to exactly one of Slack, a webhook, or e-mail addresses."""

    slack: str | None = Field(
        None,
        max_length=LONGEST_URL,
        description="URL of an incoming webhook of Slack; may be `${secret:NAME}`.",
    )
    webhook: str | None = Field(
        None,
        max_length=LONGEST_URL,
        description="URL that receives messages as JSON; may be `${secret:NAME}`.",
    )
    email: tuple[str, ...] | None = Field(None, min_length=1, max_length=50, description="E-mail addresses.")
    json_body: JsonValue = Field(
        None,
        alias="json",
        description="Body for the webhook instead of the usual one. Its texts may contain {{ key }}, {{ action }}, "
        "{{ event }}, {{ cause }}, {{ count }}, {{ jobs }}, {{ text }} and ${secret:NAME}.",
    )
    quiet: Quiet | None = Field(None, description="Daily period without messages.")

    @field_validator("slack", "webhook")
    @classmethod
    def _absolute(cls, url: str | None) -> str | None:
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
    def _fillable(cls, value: Any) -> Any:
        check_references(value)

        def check(text: str) -> str:
            for match in _VARIABLE.finditer(text):
                if match[1].strip() not in NAMES:
                    raise PydanticCustomError(
                        "template_name",
                        "{name} is not a variable of messages",
                        {"name": repr(match[1].strip()[:80]), "fix": f"write one of {', '.join(NAMES)}"},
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


class Notify(Document):
    """Channels that receive messages about a job, and the events that cause them."""

    to: tuple[str, ...] = Field(
        min_length=1, max_length=10, description="Names of channels in the same team."
    )
    on: tuple[Event, ...] = Field(
        EVENTS,
        max_length=5,
        description="`failure`: a run failed permanently; `recovery`: everything works again; `breach`: a missed "
        "service level; `missed`: times dropped after an outage; `pause`: the job was paused.",
    )

    @model_validator(mode="before")
    @classmethod
    def _yaml_11(cls, value: Any) -> Any:
        """Accept the key `on` from programs that read YAML 1.1, in which it means true."""
        if not isinstance(value, dict) or "on" in value:
            return value
        return {"on" if key is True or key == "true" else key: item for key, item in value.items()}

    @field_validator("to", mode="before")
    @classmethod
    def _as_list(cls, value: Any) -> Any:
        return [value] if isinstance(value, str) else value


@dataclass(frozen=True, slots=True, kw_only=True)
class Notice:
    """State of one cause when its message is sent. `ended_at`: all jobs have recovered."""

    key: str
    cause: str
    count: int
    opened: bool  # an earlier message has reported it
    opened_at: datetime
    ended_at: datetime | None
    jobs: int  # number of jobs that have not recovered
    names: tuple[str, ...]  # names of the first affected jobs, or of all jobs after the recovery

    @property
    def action(self) -> str:
        """Return `open`, `update` or `close`; empty if there is nothing to report."""
        if self.ended_at is None:
            return "update" if self.opened else "open"
        return "close" if self.opened else ""

    @property
    def text(self) -> str:
        """Return one sentence and the names of the jobs."""
        more = f" and {self.jobs - len(self.names):,} more" if self.jobs > len(self.names) else ""
        names = ", ".join(self.names) + more
        if self.ended_at is not None:
            return f"Recovered: {self.cause}. {names}"
        events = "1 event" if self.count == 1 else f"{self.count:,} events"
        return (
            f"{_jobs(self.jobs)} affected: {self.cause} ({events} since {self.opened_at:%H:%M} UTC). {names}"
        )


def _jobs(count: int) -> str:
    return "1 job" if count == 1 else f"{count:,} jobs"


def message(notices: Sequence[Notice]) -> dict[str, Any] | None:
    """Return the body of a message about these notices; None if there is nothing to report.

    Several notices are those that a quiet period has held back.
    """
    reported = [notice for notice in notices if notice.action]
    broken = [notice for notice in reported if notice.ended_at is None]
    if not reported:
        return None
    if len(reported) == 1 and len(notices) == 1:
        notice = reported[0]
        return {
            "key": notice.key, "action": notice.action, "cause": notice.cause, "count": notice.count,
            "jobs": list(notice.names), "text": notice.text,
        }  # fmt: skip
    first = (broken or reported)[0]
    recovered = len(notices) - len(broken)
    lines = [notice.text for notice in broken]
    lines += [f"Recovered meanwhile: {recovered}"] if recovered else []
    names = dict.fromkeys(name for notice in (broken or reported) for name in notice.names)
    return {
        "key": first.key,
        "action": first.action,
        "cause": ", ".join(notice.cause for notice in broken) or "recovered",
        "count": sum(notice.count for notice in notices),
        "jobs": list(names)[:SHOWN],
        "text": "\n".join(lines),
        "notices": [
            {"key": notice.key, "action": notice.action, "cause": notice.cause} for notice in reported
        ],
    }


def sample_message(channel: str) -> dict[str, Any]:
    """Return the body that a manual run of a channel sends."""
    text = f"Test message of the channel {channel}."
    return {"key": "test", "action": "open", "cause": "test", "count": 0, "jobs": [], "text": text}


def filled(document: Any, body: Mapping[str, Any], secrets: Mapping[str, str]) -> Any:
    """Return the user's JSON document with the variables of a message and the values of secrets.

    Names of jobs and causes are the users' texts: dollars before `{secret:` are doubled, so they refer to nothing.
    """
    action = str(body["action"])
    values = {name: str(value) for name, value in body.items() if name in NAMES}
    values["jobs"] = ", ".join(body["jobs"])
    values["event"] = "resolve" if action == "close" else "trigger"  # the words of PagerDuty
    escaped = {name: _DOLLARS.sub(r"\1\1\2", value) for name, value in values.items()}
    return map_texts(document, lambda text: fill_secrets(fill(text, escaped), secrets))
