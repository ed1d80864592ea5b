"""Channel messages as received by a webhook, a Slack webhook and a real SMTP server."""

from __future__ import annotations

import asyncio
import ssl
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

from tests.support.attempt import attempt, begun
from tests.support.certificates import Authority
from tests.support.mail import MailServer
from tests.support.receiver import Receiver
from tocsin.config.settings import Settings
from tocsin.model.notice_message import Notice, digest, message
from tocsin.security.signature import verify
from tocsin.store.secrets.reading import Secrets
from tocsin_tasks.execution.outcome import (
    Failed,
    Outcome,
    Succeeded,
)
from tocsin_tasks.http.runner import HttpRunner
from tocsin_tasks.notices import runner as module
from tocsin_tasks.notices.runner import NoticeRunner

AT = datetime(2026, 3, 1, 12, tzinfo=UTC)
HOSTILE = "${secret:token} {{ runId }} $$"


JOB = UUID("0123456789ab7def8123456789abcdef")
CONSOLE = "https://tocsin.example.com/ui/"
RUN_PAGE = f"{CONSOLE}runs/run_{JOB.hex}064bf535af1000"
MAIL = {"email": ["team@example.com", "ops@example.com"]}


def notice(**changes: Any) -> Notice:
    """Three jobs that cannot reach a host."""
    state = {
        "key": "k1", "cause": "connection api.example.com", "count": 12, "action": "open", "opened_at": AT, "jobs": 3,
        "names": ("payroll", "invoices", "dunning"), "job_id": JOB, "scheduled_at": AT, "kind": "failure",
        "error": "connection refused",
    }  # fmt: skip
    return Notice(**state | changes)


def deliver(
    monkeypatch: pytest.MonkeyPatch, task: dict[str, Any], notices: list[Notice] | None, **settings: Any
) -> Outcome:
    """Execute a run of a channel that has these notices to report."""
    monkeypatch.setattr(module, "_present", lambda *_: notices)
    made = Settings(http_allow="127.0.0.0/8", api_public_url=CONSOLE.removesuffix("ui/"), **settings)

    async def run() -> Outcome:
        http = HttpRunner(made)
        current = begun(attempt({"notice": task}))
        current.secrets = Secrets(values={"hook": SECRET_URL[0], "token": "s3cret-token"})
        try:
            outcome = await NoticeRunner(made, http).run(current)
        finally:
            await http.close()
        assert current.claimed.task == {"notice": task}
        return outcome

    return asyncio.run(run())


SECRET_URL = [""]


def test_webhook_gets_a_signed_message(receiver: Receiver, monkeypatch: pytest.MonkeyPatch) -> None:
    key = "k" * 32
    outcome = deliver(
        monkeypatch, {"webhook": f"{receiver.url}/ok"}, [notice(error=HOSTILE)], signing_key=key
    )
    assert isinstance(outcome, Succeeded), outcome
    (request,) = receiver.wait_for(lambda _: True, count=1)
    body = request.json()
    assert body == {
        "key": "k1", "action": "open", "cause": "connection api.example.com", "count": 12,
        "jobs": ["payroll", "invoices", "dunning"], "title": "Failed: 3 jobs (connection api.example.com)",
        "error": HOSTILE, "scheduledAt": "2026-03-01T12:00:00Z", "url": RUN_PAGE, "closeReasons": {},
        "text": "Failed: 3 jobs (connection api.example.com)\n"
        f"payroll, scheduled for 2026-03-01 12:00:00 UTC: {HOSTILE}\n"
        f"12 events since 2026-03-01 12:00 UTC in payroll, invoices, dunning\n{RUN_PAGE}",
    }  # fmt: skip
    verify(
        [key.encode()], request.headers["tocsin-signature"], method="POST", target="/ok", key=request.key,
        body=request.body.encode(),
    )  # fmt: skip


def test_slack_and_a_body_of_ones_own(receiver: Receiver, monkeypatch: pytest.MonkeyPatch) -> None:
    """The URL is a secret; texts of users are never taken for variables or secrets."""
    SECRET_URL[0] = f"{receiver.url}/ok?hook=1"
    assert isinstance(
        deliver(monkeypatch, {"slack": "${secret:hook}"}, [notice(cause="R&D <!channel>")]), Succeeded
    )
    pagerduty = {
        "routing_key": "${secret:token}",
        "event_action": "{{ event }}",
        "dedup_key": "{{ key }}",
        "payload": {"summary": "{{ title }}", "custom": {"error": "{{ error }}", "n": "{{ count }}"}},
    }
    ended = notice(action="close", close_reasons={"recovered": 3}, error=HOSTILE)
    assert isinstance(
        deliver(monkeypatch, {"webhook": f"{receiver.url}/ok", "json": pagerduty}, [ended]), Succeeded
    )
    slack, own = receiver.wait_for(lambda _: True, count=2)
    assert slack.json() == {"text": message(notice(cause="R&amp;D &lt;!channel&gt;"), CONSOLE)["text"]}
    assert own.json() == {
        "routing_key": "s3cret-token",
        "event_action": "resolve",
        "dedup_key": "k1",
        "payload": {
            "summary": "Recovered: 3 jobs (connection api.example.com)",
            "custom": {"error": HOSTILE, "n": "12"},
        },
    }


def test_webhook_gets_one_call_for_each_key(receiver: Receiver, monkeypatch: pytest.MonkeyPatch) -> None:
    notices = [notice(action="close"), notice(key="k2"), notice(key="k3", action="")]
    assert isinstance(deliver(monkeypatch, {"webhook": f"{receiver.url}/ok"}, notices), Succeeded)
    bodies = [request.json() for request in receiver.wait_for(lambda _: True, count=2)]
    assert [(body["key"], body["action"]) for body in bodies] == [("k1", "close"), ("k2", "open")]


def mail_settings(server: MailServer, **changes: str) -> dict[str, str]:
    return {
        "smtp_url": server.url,
        "mail_from": "tocsin@example.com",
        "mail_domains": "Example.com",
    } | changes


def test_e_mail_keeps_texts_and_names(monkeypatch: pytest.MonkeyPatch) -> None:
    cause = "Löhne =?utf-8?q?x=0AX-Added:_yes?="
    with MailServer(quit_reply="421 closing") as server:
        settings = mail_settings(server, mail_from="Büro <tocsin@example.com>")
        outcome = deliver(monkeypatch, MAIL, [notice(cause=cause)], **settings)
        assert (type(outcome), outcome.error) == (Succeeded, None)
        deliver(monkeypatch, MAIL, None, **settings)
        mail, test = server.wait_for(2)
    assert (mail["Subject"], mail["X-Added"]) == (f"Failed: 3 jobs ({cause})", None)
    assert (mail["From"], mail["To"]) == ("Büro <tocsin@example.com>", "team@example.com, ops@example.com")
    assert mail.get_content() == message(notice(cause=cause), CONSOLE)["text"] + "\n"
    assert server.recipients[:2] == ["TO:<team@example.com>", "TO:<ops@example.com>"]
    assert test.get_content() == "Test message of the channel nightly.\n"


@pytest.mark.slow
def test_failures_of_e_mail(monkeypatch: pytest.MonkeyPatch) -> None:
    with MailServer() as server:
        settings = mail_settings(server)

        def result(**changes: str) -> tuple[str | None, str]:
            outcome = deliver(monkeypatch, MAIL, [notice()], **settings | changes)
            return str(outcome.failure.reason) if isinstance(outcome, Failed) else None, outcome.error or ""

        server.refusals = {"ops@example.com": "550 unknown"}
        assert result() == (None, "not sent to ops@example.com: 127.0.0.1 replied 550 unknown")
        server.refusals = {"team@example.com": "550 unknown", "ops@example.com": "451 try later"}
        assert result() == ("connection", "127.0.0.1 replied 451 try later")
        server.refusals["ops@example.com"] = "550 unknown"
        assert result() == ("refused", "127.0.0.1 replied 550 unknown")
        with_password = server.url.replace("//", "//ann:pw@")
        assert result(smtp_url=with_password) == ("refused", "127.0.0.1: no encryption for the password")
        assert server.logins == []
        assert "TOCSIN_SMTP_STARTTLS" in result(smtp_starttls="required")[1]
        assert "TOCSIN_MAIL_DOMAINS" in result(mail_domains="example.org")[1]
        assert "TOCSIN_SMTP_URL" in result(smtp_url="")[1]
    assert result()[0] == "connection"
    assert len(server.mails) == 1


def test_relay_with_a_private_authority(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    authority, context = Authority(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    (tmp_path / "ca").write_text(authority.pem)
    (tmp_path / "relay").write_text("".join(authority.issue("relay")))
    context.load_cert_chain(tmp_path / "relay")
    with MailServer(tls=context) as server:

        def error(login: str = "", **changes: str) -> str | None:
            settings = mail_settings(server, smtp_url=f"smtp://{login}localhost:{server.port}", **changes)
            return deliver(monkeypatch, MAIL, [notice()], **settings).error

        assert "set TOCSIN_SMTP_CA" in str(error())
        assert error(smtp_starttls="off") is None
        assert error("ann:p%C3%A4ss@", smtp_ca=str(tmp_path / "ca"), smtp_starttls="required") is None
    assert (len(server.mails), server.logins) == (2, [("ann", "päss")])


def test_invalid_sender_is_refused_at_the_start() -> None:
    with pytest.raises(ValueError, match="TOCSIN_MAIL_FROM: 'Scheduler' is not a valid sender"):
        Settings(mail_from="Scheduler")


@pytest.mark.parametrize("letter", ["x", "語"])
def test_long_texts_fit_into_pagerduty_and_slack(letter: str) -> None:
    names = [f"{n:03}" + "n" * 125 for n in range(20)]
    long = notice(cause=letter * 300, error="\x1b\n" + letter * 500, names=names, jobs=5000)
    body = message(long, CONSOLE)
    assert len(body["text"].encode()) <= 1024
    assert len(body["title"].encode()) <= 130
    _, details, extent, url = body["text"].splitlines()
    assert details.startswith(f"{names[0]}, scheduled for 2026-03-01 12:00:00 UTC: {letter}")
    assert extent.endswith(f"in {names[0]}, {names[1]} and 4,998 more")
    assert url == RUN_PAGE
    assert digest([body] * 20, CONSOLE)["text"].splitlines() == [*[body["title"]] * 20, CONSOLE]
