"""Runner of notices: reads what a channel has to report now, and sends it.

Slack and webhooks are called by the HTTP runner, so the rules for targets, signatures, deadlines and `Retry-After`
are the same. A run that was started manually reports nothing and sends a test message.
"""

from __future__ import annotations

import asyncio
import json
from typing import Any
from urllib.parse import quote

from msgspec.structs import replace

from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.errors import TocsinError
from tocsin.model import notice as model
from tocsin.model.notice import Notice, NoticeTask
from tocsin.model.secret_reference import fill_secrets
from tocsin.model.status import Reason
from tocsin.store.concurrency.permits import home_of
from tocsin.store.runs.attempt import Claimed, Output
from tocsin_tasks.execution.attempts import Attempt
from tocsin_tasks.execution.execution import Runner
from tocsin_tasks.execution.outcome import Outcome, failed
from tocsin_tasks.notices import mail


class NoticeRunner(Runner):
    """Runner of the channels of all teams."""

    def __init__(self, settings: Settings, http: Runner) -> None:
        self._settings, self._http = settings, http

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
        except TocsinError as error:
            return failed(Reason.CONNECTION, f"the notices cannot be read: {error}")
        body = model.message(notices) if notices else model.sample_message(claimed.job_name)
        if body is None:
            return _with_output(Outcome(), "nothing was sent: all jobs had recovered before")
        if task.email is not None:
            return _with_output(await self._mail(attempt, task, body), str(body["text"]))
        return await self._call(attempt, task, body)

    async def _mail(self, attempt: Attempt, task: NoticeTask, body: dict[str, Any]) -> Outcome:
        server = self._settings.mail_server
        if server is None:
            return failed(Reason.REFUSED, "no mail server is configured; set TOCSIN_SMTP_URL")
        if forbidden := set(task.domains) - self._settings.allowed_mail_domains:
            names = ", ".join(sorted(forbidden))
            return failed(Reason.REFUSED, f"mail to {names} is not allowed; see TOCSIN_MAIL_DOMAINS")
        message = mail.mail_of(self._settings.mail_from, task.email or (), body)
        seconds = max(1.0, attempt.deadline - clock.monotonic())
        return await asyncio.to_thread(mail.send, server, message, seconds)

    async def _call(self, attempt: Attempt, task: NoticeTask, body: dict[str, Any]) -> Outcome:
        """Send the body with the HTTP runner, which receives a task of its own kind."""
        claimed, secrets = attempt.claimed, attempt.secrets.values
        document: Any = {"text": body["text"]} if task.slack else body
        if task.json_body is not None:
            document = model.filled(task.json_body, body, secrets)
        url = fill_secrets(task.slack or task.webhook or "", secrets)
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


def _present(settings: Settings, claimed: Claimed) -> list[Notice]:
    """Read the notices of this run in the home partition of the team. Blocks."""
    from tocsin.store.notices import records
    from tocsin.store.shards import transactions  # loaded here: workers without channels need no SQLAlchemy

    return transactions.at(
        settings.shards,
        home_of(claimed.namespace),
        lambda conn, _: records.present(
            transactions.driver(conn), claimed.namespace, claimed.job_name, claimed.lease.key.scheduled_at
        ),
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
    return outcome if outcome.failure else replace(outcome, output=output)
