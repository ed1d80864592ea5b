"""Workflows and the system, in a browser."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import timedelta
from uuid import uuid4

import pytest
from playwright.sync_api import expect

from tests.api.console.conftest import Console, User
from tests.support.nginx import reverse_proxy
from tests.support.openid import OpenIdProvider
from tests.support.paths import APPS
from tests.support.patience import PATIENCE
from tests.support.ports import reserve_port


def start(console: Console, workflow: str, *args: object) -> str:
    answer = console.platform.client.post(
        "/workflows", json={"workflow": f"workflows.shop.{workflow}", "args": list(args)}
    )
    assert answer.status_code == 201, answer.text
    return str(answer.json()["runId"])


@pytest.mark.slow
@pytest.mark.long
def test_workflow_shows_its_activities_takes_messages_and_is_reset_before_a_failure(
    console: Console,
) -> None:
    worker = console.platform.process(
        "worker", TOCSIN_WORKFLOWS="workflows.shop", SHOP_URL=console.receiver.url, PYTHONPATH=_path()
    )
    worker.wait_for_line(r"worker_ready")
    failed, waiting = (
        (start(console, "in_vain"), start(console, "in_vain")),
        start(console, "approval", "order-7"),
    )
    page = console.open(f"runs/{waiting}")
    page.get_by_label("Name of the message").fill("status")
    page.get_by_role("button", name="Send query").click()
    expect(page.locator("#answer")).to_contain_text('"said": []')
    page.get_by_label("Name of the message").fill("decide")
    page.get_by_label("Arguments as JSON").fill('"yes"')
    page.get_by_role("button", name="Send signal").click()
    expect(page.locator(".title .state").first).to_have_text("Succeeded")
    expect(page.get_by_role("region", name="Result")).to_contain_text("order-7: yes")

    for device, run in zip(("mouse", "keyboard"), failed, strict=True):
        assert console.platform.wait_for_end(run)["status"] == "failed"
        page.goto(f"{console.url}workflows?tab=failed")
        user = User(page, device)
        row = page.locator(f"#{run}")
        expect(row).to_contain_text("no stock")
        user.use(row.get_by_role("link"))
        user.use(page.locator("#timeline + a + a"))  # failed activities only
        expect(page.locator(".timeline tbody tr")).to_contain_text("ValueError: no stock")
        user.use(page.get_by_role("link", name="Run again and continue"))
        user.use(page.get_by_role("button", name="Run again and continue"))
        expect(page).not_to_have_url(re.compile(run))
        user.arrive("a workflow reset before its failed activity", 4)
        new_run = page.url.rpartition("/")[2].partition("?")[0]
        history = console.platform.client.get(f"/workflows/{new_run}/history").json()["items"]
        assert "reset" in [event["kind"] for event in history]
    worker.terminate()


def _path() -> str:
    import os

    return f"{os.environ.get('PYTHONPATH', '')}:{APPS}"


@pytest.mark.slow
def test_system_page_respects_roles(console: Console) -> None:
    page = console.open("system", role="viewer")
    expect(page.get_by_role("heading", name="Maintenance")).to_be_visible()
    expect(page.get_by_role("heading", name="Workers")).to_have_count(0)
    expect(page.get_by_role("heading", name="Findings")).to_have_count(0)
    expect(page.get_by_role("heading", name="Tokens")).to_have_count(0)
    page = console.open("system")
    findings = page.get_by_role("region", name="Findings")
    expect(findings).to_contain_text("Active tokens expire", timeout=PATIENCE * 1000)
    expect(findings.locator("code", has_text="tocsin token create")).to_be_visible()
    row = page.locator("tr", has=page.get_by_role("button", name="Cordon", exact=True)).first
    row.get_by_role("button", name="Cordon", exact=True).click()
    expect(page.get_by_role("button", name="Uncordon")).to_be_visible()
    page.get_by_role("button", name="Uncordon").click()
    expect(page.get_by_role("button", name="Uncordon")).to_have_count(0)


@pytest.mark.slow  # waits for a page's next poll, and for a cached token to expire
def test_token_is_shown_once_and_revoked(console: Console) -> None:
    page = console.open("system")
    page.get_by_label("Name of the new token").fill("ci <b>")
    page.get_by_role("button", name="Create token").click()
    token = page.get_by_label("Token", exact=True).input_value()
    console.tokens["ci"] = token
    other = console.open(role="ci")
    expect(other.get_by_role("navigation", name="Pages")).to_be_visible()
    row = page.locator("tr", has_text="ci <b>")
    row.locator("summary").click()
    row.get_by_role("button", name="Revoke the token").click()
    # This page is idle; it polls every five seconds, and a token is cached for four.
    expect(other.get_by_label("Token")).to_be_visible(timeout=PATIENCE * 1000)


@pytest.mark.slow
def test_login_with_an_openid_provider_returns_to_the_page_and_is_renewed(
    console: Console, allow_foreign: Callable[[str], None]
) -> None:
    port = reserve_port()
    with OpenIdProvider() as provider, reverse_proxy(port) as address:
        provider.refresh_bytes = 2000
        provider.issuer = provider.issuer.replace("127.0.0.1", "localhost")  # another site than the console
        settings = {
            "TOCSIN_OIDC_ISSUER": provider.issuer, "TOCSIN_OIDC_CLIENT_ID": "console",
            "TOCSIN_OIDC_CLIENT_SECRET": "s3cret", "TOCSIN_OIDC_ROLES": '{"billing": "billing:editor"}',
            "TOCSIN_API_PUBLIC_URL": address,
        }  # fmt: skip
        api = console.platform.process("api", "--port", str(port), **settings)
        api.wait_for_line(r"api_ready")
        provider.groups = ["visitors"]
        page = console.open("runs?tab=failed", role=None, url=f"{address}/ui/")
        page.get_by_role("link", name="Log in with localhost").click()
        expect(page.get_by_text("none of the groups")).to_be_visible()
        # Sessions are renewed a minute early.
        provider.groups, provider.lasts = (
            [*(str(uuid4()) for _ in range(199)), "billing"],  # the most that Entra ID sends
            timedelta(seconds=45),
        )
        page.goto(f"{address}/ui/runs?tab=failed")
        page.get_by_role("link", name="Log in with localhost").click()
        expect(page.get_by_role("heading", name="Runs")).to_be_visible()
        assert page.url == f"{address}/ui/runs?tab=failed"
        page.get_by_role("link", name="Jobs").click()
        expect(page.get_by_role("heading", name="Jobs")).to_be_visible()
        assert provider.renewals > 0
        page.get_by_text("billing", exact=True).click()
        expect(page.get_by_text("ada@example.com")).to_be_visible()
        page.goto(f"{address}/ui/openid-return?code=x&state=forged")
        expect(page.get_by_role("alert")).to_contain_text("another browser")
        page.goto(f"{address}/ui/")
        page.get_by_text("billing", exact=True).click()
        page.get_by_role("button", name="Log out").click()
        expect(page.get_by_role("link", name="Log in with localhost")).to_be_visible()
        page.close()
        api.terminate()
        allow_foreign(provider.issuer)


@pytest.mark.slow
def test_operator_activates_a_release(console: Console) -> None:
    platform, workers = console.platform, []
    registered = "SELECT FROM releases JOIN workers ON release = name"
    for name in ("shop-1.4", "shop-1.5"):
        code = {"TOCSIN_WORKFLOWS": "workflows.released", "PYTHONPATH": str(APPS), "TOCSIN_POOLS": "shop"}
        workers.append(platform.worker(**code, TOCSIN_RELEASE=name))
        platform.wait(lambda: platform.database.execute(registered).rowcount == len(workers))
    page = console.open("system")
    section = page.get_by_role("region", name="Releases")
    section.get_by_text("Activate", exact=True).click()
    section.get_by_role("button", name="Make it current").click()
    expect(section.get_by_role("row").filter(has_text="Can be stopped")).to_contain_text("shop-1.4")
    for worker in workers:
        worker.terminate()


def test_workers_show_their_pools_and_nodes_their_partitions(console: Console) -> None:
    console.platform.database.execute(
        "INSERT INTO workers (worker_id, tiers, queues, release, slots, expires_at) VALUES ('old', '{default}',"
        " '{tocsin.default.gpu,tocsin.workflow.default.video@shop-1~4}', 'shop-1.4', 1, now() + interval '1 hour')"
    )
    page = console.open("system")
    console.platform.database.execute("DELETE FROM workers WHERE worker_id = 'old'")
    expect(page.locator("#worker-old")).to_contain_text(re.compile(r"gpu, video\s*shop-1.4"))
    expect(page.get_by_role("region", name="Nodes")).to_contain_text(re.compile(r"firing\s*1,024"))
