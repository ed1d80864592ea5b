"""Runner of notices: reads what a channel has to report now, and sends it.

Slack and webhooks are called by the HTTP runner, so the rules for targets, signatures, deadlines and `Retry-After`
are the same. A run that was started manually sends a test message.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any
from urllib.parse import quote

from msgspec.structs import replace

from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.errors import TocsinError
from tocsin.model import notice_message as messages
from tocsin.model.notice_message import Notice
from tocsin.model.secret_reference import fill_secrets
from tocsin.model.status import Reason
from tocsin.model.tasks.notice_task import NoticeTask
from tocsin.store.attempts.records import Claimed
from tocsin.store.concurrency.permits import home_of
from tocsin.store.notifications import channels, records
from tocsin.store.runs.output import Output
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.outcome import (
    Failed,
    Outcome,
    Succeeded,
    failed,
)
from tocsin_tasks.execution.runner import Runner
from tocsin_tasks.notices import mail

Body = Mapping[str, Any]
_SLACK = "https://hooks.slack.com/"


class NoticeRunner(Runner):
    """Runner of the channels of all teams."""

    def __init__(self, settings: Settings, http: Runner) -> None:
        self._settings = settings
        self._http = http
        api = (settings.api_public_url or settings.api_url).rstrip("/")
        self._console = "" if settings.console == "off" else f"{api}/ui/"

    async def run(self, attempt: Attempt) -> Outcome:
        """Send the present state of the notices that this run delivers."""
        claimed = attempt.claimed
        try:
            task = NoticeTask.model_validate(claimed.task["notice"])
        except (ValueError, KeyError) as error:
            return failed(
                Reason.BAD_TASK, f"this worker cannot read the job's notice ({type(error).__name__})"
            )
        try:
            notices = await asyncio.to_thread(_present, self._settings, claimed)
            return await self._send(attempt, task, notices)
        except TocsinError as error:
            return failed(Reason.CONNECTION, f"the notices cannot be read: {error}")

    async def _send(self, attempt: Attempt, task: NoticeTask, notices: Sequence[Notice] | None) -> Outcome:
        """Send the messages about these notices; a test message for None."""
        if notices is None:
            bodies = [messages.sample_message(attempt.claimed.job_name, self._console)]
        else:
            bodies = [messages.message(notice, self._console) for notice in notices if notice.action]
        if not bodies:
            return _with_output(
                Succeeded(), "nothing was sent: the problem is over, or a later run has reported it"
            )
        if task.email is not None:
            return await self._mail(attempt, task, messages.digest(bodies, self._console), notices)
        # A webhook has several only in a run that a node of the previous release has started.
        for body in bodies if task.webhook else [messages.digest(bodies, self._console)]:
            outcome = await self._call(attempt, task, body)
            if isinstance(outcome, Failed):
                break
        return outcome

    async def _mail(
        self, attempt: Attempt, task: NoticeTask, body: Body, notices: Sequence[Notice] | None
    ) -> Outcome:
        server = self._settings.mail_server
        if server is None:
            return failed(Reason.REFUSED, "no mail server is configured; set TOCSIN_SMTP_URL")
        if forbidden := set(task.domains) - self._settings.allowed_mail_domains:
            names = ", ".join(sorted(forbidden))
            return failed(Reason.REFUSED, f"mail to {names} is not allowed; see TOCSIN_MAIL_DOMAINS")
        addresses = task.email or ()
        pending = {address for notice in notices or () for address in notice.deferred or addresses}
        recipients = [address for address in addresses if address in pending] or addresses
        message = mail.mail_of(self._settings.mail_from, addresses, body)
        seconds = max(1.0, attempt.deadline - clock.monotonic())
        outcome, deferred = await asyncio.to_thread(mail.send, server, message, recipients, seconds)
        if deferred and notices:
            await asyncio.to_thread(_at_home, self._settings, attempt.claimed, records.defer, deferred)
            return failed(Reason.CONNECTION, outcome.error or "")
        return _with_output(outcome, body["text"])

    async def _call(self, attempt: Attempt, task: NoticeTask, body: Body) -> Outcome:
        """Send the body with the HTTP runner, which receives a task of its own kind."""
        claimed = attempt.claimed
        secrets = attempt.secrets.values
        url = fill_secrets(task.slack or task.webhook or "", secrets)
        if task.slack or url.startswith(_SLACK):
            body = messages.escaped_for_slack(body)
        document: Any = {"text": body["text"]} if task.slack else body
        if task.json_body is not None:
            document = messages.filled(task.json_body, body, secrets)
        http = {
            "url": quote(url, safe="%/:?#[]@!$&'()*+,;=~"),
            "headers": {"Content-Type": "application/json"},
            "body": _literal(document),
        }
        attempt.claimed = replace(claimed, task={"http": http}, task_text="")
        try:
            return await self._http.run(attempt)
        finally:
            attempt.claimed = claimed


def _present(settings: Settings, claimed: Claimed) -> list[Notice] | None:
    """Return the notices of this run; None if it was started manually. Blocks."""
    from tocsin.store.shards import transactions  # loaded here: workers without channels need no SQLAlchemy

    key = claimed.lease.key
    notices = _at_home(settings, claimed, records.present)
    is_notification = bool(notices) or transactions.at(
        settings.shards,
        key.partition,
        lambda conn, _: channels.is_notification(transactions.driver(conn), key),
    )
    return notices if is_notification else None


def _at_home[T](settings: Settings, claimed: Claimed, work: Callable[..., T], *arguments: object) -> T:
    """Call a function of `records` for this run, in the home partition of the team. Blocks."""
    from tocsin.store.shards import transactions

    run = (claimed.namespace, claimed.job_name, claimed.lease.key.scheduled_at)
    return transactions.at(
        settings.shards,
        home_of(claimed.namespace),
        lambda conn, _: work(transactions.driver(conn), *run, *arguments),
    )


def _literal(document: Any) -> str:
    """Return the document as JSON without anything that a task would replace: `{{ … }}` and `${secret:…}`.

    Outside of texts, JSON has no dollars, and no two opening braces in a row.
    """
    text = json.dumps(document, ensure_ascii=False, separators=(",", ":"))
    return text.replace("$", "\\u0024").replace("{{", "{\\u007b")


def _with_output(outcome: Outcome, text: str) -> Outcome:
    """Add the sent text to the history of the channel."""
    content = text.encode()
    output = Output(content=content, content_type="text/plain", size=len(content), truncated=False)
    return replace(outcome, output=output) if isinstance(outcome, Succeeded) else outcome
