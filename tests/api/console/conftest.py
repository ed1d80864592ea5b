"""One platform with a login and one browser for all tests of the console."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from time import monotonic
from typing import Any

import pytest
from playwright.sync_api import Browser, BrowserContext, Locator, Page, expect

from tests.support.browser import chromium
from tests.support.databases import Databases
from tests.support.patience import PATIENCE
from tests.support.platform import Platform
from tests.support.rabbitmq import BrokerFactory
from tests.support.receiver import Receiver
from tocsin.model.access import Role
from tocsin.store.access import tokens
from tocsin.store.shards import engine_for

TEAM = "billing"
expect.set_options(timeout=PATIENCE * 1000)  # the default of five seconds is too short on a busy machine


_FOCUS_IS_VISIBLE = """(node) => {
  const { outlineStyle, outlineWidth } = getComputedStyle(node), { left, top, width, height } = node.getBoundingClientRect();
  const front = document.elementFromPoint(left + width / 2, top + height / 2);
  return outlineStyle !== "none" && parseFloat(outlineWidth) >= 2 && !!front && (node.contains(front) || front.contains(node));
}"""
_MOST_TABS = 200


@dataclass
class User:
    """Simulated mouse or keyboard-only user; counts the clicks and seconds of a journey."""

    page: Page
    device: str
    clicks: int = 0
    start_time: float = field(default_factory=monotonic)

    def begin(self) -> None:
        """Start another journey."""
        self.clicks, self.start_time = 0, monotonic()

    def arrive(self, journey: str, most_clicks: int) -> None:
        """End the journey; print how long it took (`pytest -s`)."""
        print(f"{journey}, {self.device}: {self.clicks} clicks, {monotonic() - self.start_time:.1f} s")
        assert self.clicks <= most_clicks

    def use(self, target: Locator) -> None:
        """Click on a link or button, or press Tab until it has the focus, and then Enter."""
        self.clicks += 1
        if self.device == "mouse":
            target.click()
            return
        target.wait_for()
        for _ in range(_MOST_TABS):
            if target.evaluate("(node) => node === document.activeElement"):
                break
            self.page.keyboard.press("Tab")
        assert target.evaluate(_FOCUS_IS_VISIBLE), f"the focus on {target} cannot be seen"
        self.page.keyboard.press("Enter")


@dataclass
class Console:
    """The console of a running platform."""

    platform: Platform
    receiver: Receiver
    browser: Browser
    tokens: dict[str, str] = field(default_factory=dict)
    seen: list[str] = field(default_factory=list)  # requests to other hosts, and errors of pages
    contexts: list[BrowserContext] = field(default_factory=list)

    @property
    def url(self) -> str:
        return str(self.platform.client.base_url).rstrip("/") + "/ui/"

    def open(
        self, place: str = "", role: str | None = "admin", *, url: str | None = None, **options: Any
    ) -> Page:
        """Open a page in its own browser, logged in with this role; `url` is the console's URL behind a gateway."""
        url = url or self.url
        context = self.browser.new_context(**{"timezone_id": "Europe/Berlin", **options})
        context.set_default_timeout(PATIENCE * 1000)
        self.contexts.append(context)
        if role is not None:
            session = {"name": "tocsin_session", "value": self.tokens[role], "url": url}
            context.add_cookies([{**session, "httpOnly": True, "sameSite": "Strict"}])  # type: ignore[typeddict-item]
            zone = options.get("timezone_id", "Europe/Berlin")
            context.add_cookies([{"name": "tocsin_zone", "value": zone, "url": url}])
        page = context.new_page()
        page.on("request", lambda request: request.url.startswith(url) or self.seen.append(request.url))
        page.on("pageerror", lambda error: self.seen.append(str(error)))
        page.on(
            "console",
            lambda message: "Content Security Policy" in message.text and self.seen.append(message.text),
        )
        page.goto(url + place)
        return page

    def job(self, path: str, **more: Any) -> tuple[str, str]:
        """Create a job that calls this path without automatic retries; return its name and ID."""
        name = f"job-{uuid.uuid4().hex[:8]}"
        document = {"retryPolicy": {"maxAttempts": 1}, **more}
        return name, self.platform.create(name, self.receiver.url + path, **document)

    def failed(self, path: str = "/status/500", **more: Any) -> tuple[str, str]:
        """Create a job with a failed run; return the job's name and the run's ID."""
        name, job = self.job(path, **more)
        run = self.platform.wait_for_end(self.platform.trigger(job))
        assert run["status"] == "failed"
        return name, run["runId"]


@pytest.fixture(scope="package")
def browser() -> Iterator[Browser]:
    with chromium() as browser:
        yield browser


@pytest.fixture(scope="package")
def serve(
    databases: Databases,
    template_database: str,
    new_broker: BrokerFactory,
    tmp_path_factory: pytest.TempPathFactory,
    browser: Browser,
) -> Callable[..., AbstractContextManager[Console]]:
    """Provide a function that starts a platform with a login; its arguments are the worker's variables."""
    settings = {"TOCSIN_AUTH": "token", "TOCSIN_OPERATORS": TEAM}

    @contextmanager
    def start(**worker_env: str) -> Iterator[Console]:
        name = databases.create(template=template_database)
        url = databases.server.url_of(name)
        with engine_for(url).begin() as conn:
            team_tokens = {
                role.value: str(
                    tokens.create_locally(conn, TEAM, f"ada-{role}", role, lasts=timedelta(days=1))
                )
                for role in Role
            }
        with (
            Receiver(tmp_path_factory.mktemp("console") / "receiver.jsonl") as receiver,
            new_broker() as broker,
            Platform(url, broker, **settings) as platform,
        ):
            platform.client.headers["authorization"] = f"Bearer {team_tokens['admin']}"
            platform.node()
            platform.worker(**worker_env)
            yield Console(platform, receiver, browser, team_tokens)
        engine_for(url).dispose()
        databases.drop(name)

    return start


@pytest.fixture(scope="package")
def served(serve: Callable[..., AbstractContextManager[Console]]) -> Iterator[Console]:
    """Start the platform that most tests share."""
    with serve() as console:
        yield console


@pytest.fixture
def console(served: Console) -> Iterator[Console]:
    """Provide the console; then assert that no page contacted another host or violated its content security policy."""
    served.seen.clear()
    yield served
    for context in served.contexts:
        context.close()
    served.contexts.clear()
    assert served.seen == []


@pytest.fixture
def allow_foreign(console: Console) -> Callable[[str], None]:
    """Allow a request to another host that a test makes on purpose."""
    return lambda text: console.seen.__setitem__(
        slice(None), [entry for entry in console.seen if text not in entry]
    )
