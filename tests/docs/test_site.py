"""The site of the manual: complete, without dead links, and searchable in a browser that has no internet."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote

import pytest
from playwright.sync_api import Page

import manual_site
import python_reference
from tests.guards.sources import shown, tracked
from tests.support.browser import chromium
from tests.support.paths import ROOT
from tests.support.patience import PATIENCE

# Questions of a new user, as typed into a search box, and the page that answers each.
QUESTIONS = {
    "replace celery beat": "guides/celery",
    "django-celery-beat admin": "guides/django",
    "retries backoff": "guides/retries",
    "time zone clock changes": "reference/schedules",
    "import crontab": "start/moving-in",
    "job did not run": "operation/troubleshooting",
    "slack notification": "guides/notifications",
    "run after another job": "guides/dependencies",
    "workflow versioning": "guides/releases",
    "pgbouncer": "operation/scaling",
}


class QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("manual") / "site"
    manual_site.build(directory)
    return directory


@pytest.fixture
def page(site: Path) -> Iterator[Page]:
    with (
        chromium() as browser,
        ThreadingHTTPServer(("127.0.0.1", 0), partial(QuietHandler, directory=site)) as server,
        browser.new_context(base_url=f"http://127.0.0.1:{server.server_port}/") as context,
    ):
        threading.Thread(target=server.serve_forever, daemon=True).start()
        context.set_default_timeout(PATIENCE * 1000)
        hosts = set()
        context.on("request", lambda request: hosts.update(re.findall(r"^https?://([^/:]+)", request.url)))
        yield context.new_page()
        server.shutdown()
    assert hosts == {"127.0.0.1"}


@pytest.mark.slow
def test_python_reference_is_current() -> None:
    assert python_reference.render() == (ROOT / "docs/reference/python-reference.md").read_text(), (
        "run: make docs"
    )


def test_every_page_is_in_the_navigation() -> None:
    listed = re.findall(r'"(docs/.*\.md)"', manual_site.CONFIGURATION.read_text())
    assert sorted(listed) == sorted(map(shown, ROOT.glob("docs/**/*.md")))


def test_pages_that_the_source_names_exist() -> None:
    sources = [
        path for path in tracked("*.py", "*.yml", "*.yaml", "*.sh", "*.html") if "tests" not in path.parts
    ]
    named = {
        name for path in sources for name in re.findall(r"\bdocs/[\w/-]+\.(?:md|json|sql)", path.read_text())
    }
    assert len(named) > 20
    assert {name for name in named if not (ROOT / name).exists()} == set()


@pytest.mark.slow
def test_links_and_anchors_of_the_site_exist(site: Path) -> None:
    pages = {path: path.read_text() for path in site.rglob("*.html") if path.name != "404.html"}
    anchors = {path: {"", *re.findall(r' id="([^"]+)"', text)} for path, text in pages.items()}
    dead = set()
    for path, text in pages.items():
        for link, anchor in set(re.findall(r' (?:href|src)="([^"#:]*)(?:#([^"]*))?"', text)):
            target = (path.parent / unquote(link)).resolve() if link else path
            if not target.exists() or unquote(anchor) not in anchors.get(target, {""}):
                dead.add(f"{path.relative_to(site)}: {link}#{anchor}")
    assert len(pages) > 50
    assert dead == set()


@pytest.mark.long
def test_search_answers_the_questions_of_a_new_user(page: Page) -> None:
    page.goto("index.html")
    field = page.locator("input[role=combobox]")
    field.wait_for(state="attached")  # the script has started
    page.keyboard.press("Control+k")
    results, unanswered = page.locator("ol a"), {}
    for question, answer in QUESTIONS.items():
        field.fill("")
        results.first.wait_for(state="detached")
        field.fill(question)
        results.first.wait_for()
        links = [link.get_attribute("href") for link in results.all()[:3]]
        if not any(f"docs/{answer}.html" in link for link in links):
            unanswered[question] = links
    assert unanswered == {}
