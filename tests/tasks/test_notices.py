"""Channel messages as received by a webhook, a Slack webhook and a real SMTP server."""

from __future__ import annotations

import asyncio
import json
from datetime import UTC, datetime
from typing import Any

import pytest

from support.mail import MailServer
from support.receiver import Receiver
from tasks.attempt import attempt, begun
from tocsin.config.settings import Settings
from tocsin.model.notice import Notice, message
from tocsin.security.signature import verify
from tocsin.store.secrets.reading import Secrets
from tocsin_tasks.execution.outcome import Outcome
from tocsin_tasks.http.runner import HttpRunner
from tocsin_tasks.notices import runner as module
from tocsin_tasks.notices.runner import NoticeRunner

AT = datetime(2026, 3, 1, 12, tzinfo=UTC)
HOSTILE = "${secret:token} {{ runId }} $$"


def notice(**changes: Any) -> Notice:
    """Three jobs that cannot reach a host."""
    names = ("payroll", "invoices", "dunning")
    state = {
        "key": "k1",
        "cause": "connection api.example.com",
        "count": 12,
        "opened": False,
        "opened_at": AT,
    }
    return Notice(**{**state, "ended_at": None, "jobs": 3, "names": names, **changes})


def deliver(
    monkeypatch: pytest.MonkeyPatch, task: dict[str, Any], notices: list[Notice], **settings: Any
) -> Outcome:
    """Execute a run of a channel that has these notices to report."""
    monkeypatch.setattr(module, "_present", lambda *_: notices)
    made = Settings(http_allow="127.0.0.0/8", **settings)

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


def test_a_webhook_gets_a_signed_message(receiver: Receiver, monkeypatch: pytest.MonkeyPatch) -> None:
    key = "k" * 32
    outcome = deliver(
        monkeypatch, {"webhook": f"{receiver.url}/ok"}, [notice(names=(HOSTILE,))], signing_key=key
    )
    assert outcome.failure is None, outcome.error
    (request,) = receiver.wait_for(lambda _: True, count=1)
    body = request.json()
    assert body == {
        "key": "k1", "action": "open", "cause": "connection api.example.com", "count": 12, "jobs": [HOSTILE],
        "text": f"3 jobs affected: connection api.example.com (12 events since 12:00 UTC). {HOSTILE} and 2 more",
    }  # fmt: skip
    verify(
        [key.encode()], request.headers["tocsin-signature"], method="POST", target="/ok", key=request.key,
        body=request.body.encode(),
    )  # fmt: skip


def test_slack_and_a_body_of_ones_own(receiver: Receiver, monkeypatch: pytest.MonkeyPatch) -> None:
    """The URL is a secret; texts of users are never taken for variables or secrets."""
    SECRET_URL[0] = f"{receiver.url}/ok?hook=1"
    assert deliver(monkeypatch, {"slack": "${secret:hook}"}, [notice()]).failure is None
    pagerduty = {
        "routing_key": "${secret:token}",
        "event_action": "{{ event }}",
        "dedup_key": "{{ key }}",
        "payload": {"summary": "{{ text }}", "custom": {"jobs": "{{ jobs }}", "n": "{{ count }}"}},
    }
    ended = notice(opened=True, ended_at=AT, names=(HOSTILE,))
    assert deliver(monkeypatch, {"webhook": f"{receiver.url}/ok", "json": pagerduty}, [ended]).failure is None
    slack, own = receiver.wait_for(lambda _: True, count=2)
    assert slack.json() == {"text": notice().text}
    assert own.json() == {
        "routing_key": "s3cret-token",
        "event_action": "resolve",
        "dedup_key": "k1",
        "payload": {
            "summary": f"Recovered: connection api.example.com. {HOSTILE} and 2 more",
            "custom": {"jobs": HOSTILE, "n": "12"},
        },
    }


def test_e_mail(monkeypatch: pytest.MonkeyPatch) -> None:
    task = {"email": ["team@example.com", "ops@example.com"]}
    with MailServer() as server:
        settings = {"smtp_url": server.url, "mail_from": "tocsin@example.com", "mail_domains": "Example.com"}
        outcome = deliver(monkeypatch, task, [notice(names=("Löhne", "b"))], **settings)
        assert outcome.failure is None, outcome.error
        assert outcome.output is not None
        (mail,) = server.wait_for(1)
        assert mail["Subject"].startswith("3 jobs affected: connection api.example.com")
        assert (mail["From"], mail["To"]) == (
            "tocsin <tocsin@example.com>",
            "team@example.com, ops@example.com",
        )
        assert mail.get_content().rstrip().endswith("Löhne, b and 1 more")
        assert server.recipients == ["TO:<team@example.com>", "TO:<ops@example.com>"]
        deliver(monkeypatch, task, [], **settings)
        assert "Test message of the channel nightly" in server.wait_for(2)[1].get_content()

        def reason(**changes: Any) -> tuple[str, str]:
            outcome = deliver(monkeypatch, task, [notice()], **{**settings, **changes})
            assert outcome.failure is not None
            return str(outcome.failure.reason), outcome.error or ""

        server.refuse = "451 try later"
        assert reason() == ("connection", "127.0.0.1 replied 451 try later")
        server.refuse = "550 unknown"
        assert reason() == ("refused", "127.0.0.1 replied 550 unknown")
        server.refused_address = "ops@example.com"
        partly = deliver(monkeypatch, task, [notice()], **settings)
        assert (partly.failure, partly.error) == (
            None,
            "not sent to ops@example.com: 127.0.0.1 replied 550 unknown",
        )
        with_password = server.url.replace("//", "//ann:pw@")
        assert reason(smtp_url=with_password)[1] == "127.0.0.1 offers no encryption for the password"
        assert server.logins == []
        assert "TOCSIN_MAIL_DOMAINS" in reason(mail_domains="example.org")[1]
        assert "TOCSIN_SMTP_URL" in reason(smtp_url="")[1]
        closed = server.url
    assert reason(smtp_url=closed)[0] == "connection"
    assert len(server.mails) == 3


def test_what_a_message_says() -> None:
    assert message([notice(ended_at=AT)]) is None, "recovered before anybody was told"
    several = message(
        [
            notice(),
            notice(key="k2", cause="timeout b", jobs=1, names=("b",), count=1),
            notice(key="k3", ended_at=AT),
        ]
    )
    assert several is not None
    assert (several["key"], several["action"], several["count"]) == ("k1", "open", 25)
    assert several["text"].splitlines()[1:] == [
        "1 job affected: timeout b (1 event since 12:00 UTC). b",
        "Recovered meanwhile: 1",
    ]
    assert [part["key"] for part in several["notices"]] == ["k1", "k2"]
    assert json.dumps(several)
