"""`tocsin ops export` and `tocsin help`, also of a package that is installed outside of the repository."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest
import yaml

from tests.ops.installation.conftest import ROOT, Tocsin, run_installed
from tests.support.manual import anchors, dead_links
from tocsin_api.console.application import PAGES

pytestmark = pytest.mark.integration


def _contents(directory: Path) -> dict[str, bytes]:
    return {
        str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()
    }


@pytest.mark.slow
def test_installed_package_exports_the_files_of_the_repository(
    installed: Path, tocsin: Tocsin, tmp_path: Path
) -> None:
    done = run_installed(installed, tmp_path, "ops", "export", "installed")
    assert done.returncode == 0, done.stderr
    assert tocsin("ops", "export", str(tmp_path / "repository"))[0] == 0
    exported = _contents(tmp_path / "installed")
    assert exported == _contents(tmp_path / "repository")
    assert exported["prometheus/alerts.yml"] == (ROOT / "ops/prometheus/alerts.yml").read_bytes()
    assert exported["constraints.txt"] == (ROOT / "constraints.txt").read_bytes()
    for name, content in exported.items():
        assert os.access(tmp_path / "installed" / name, os.X_OK) == content.startswith(b"#!"), name

    pages = sorted((tmp_path / "installed").rglob("*.md"))
    assert len(pages) > 25
    assert [dead for page in pages for dead in dead_links(page.read_text(), page.parent)] == []
    shown = run_installed(installed, tmp_path, "help", "TocsinQueueOld").stdout
    assert shown.startswith("### TocsinQueueOld\n")
    assert shown.count("### ") == 1


def test_changed_files_are_kept(tocsin: Tocsin, tmp_path: Path) -> None:
    directory = tmp_path / "ops"
    assert tocsin("ops", "export", str(directory))[0] == 0
    rules = directory / "prometheus/alerts.yml"
    original = rules.read_text()
    rules.write_text("groups: []\n")
    (directory / "backup/base.py").unlink()

    code, _, errors = tocsin("ops", "export", str(directory))
    assert (code, "\n  prometheus/alerts.yml\n" in errors) == (2, True), errors
    assert rules.read_text() == "groups: []\n"
    assert not (directory / "backup/base.py").exists(), "all files are written, or none"

    assert tocsin("ops", "export", str(directory), "--force")[0] == 0
    assert rules.read_text() == original


def test_alerts_link_to_their_sections(tocsin: Tocsin, tmp_path: Path) -> None:
    assert tocsin("ops", "export", str(tmp_path), "--docs-url", "https://git.example.com/docs/")[0] == 0
    headings = anchors(tmp_path / "docs/operation/troubleshooting.md")
    groups = yaml.safe_load((tmp_path / "prometheus/alerts.yml").read_text())["groups"]
    links = [rule["annotations"]["runbook_url"].split("#") for group in groups for rule in group["rules"]]
    assert {page for page, _ in links} == {"https://git.example.com/docs/operation/troubleshooting.md"}
    assert {anchor for _, anchor in links} <= headings
    assert yaml.safe_load((tmp_path / "helm/tocsin/files/alerts.yml").read_text())["groups"] == groups


def test_alerts_link_to_pages_of_the_console(tocsin: Tocsin, tmp_path: Path) -> None:
    assert tocsin("ops", "export", str(tmp_path), "--api-url", "https://tocsin.example.com/")[0] == 0
    groups = yaml.safe_load((tmp_path / "prometheus/alerts.yml").read_text())["groups"]
    links = {rule["annotations"]["console_url"] for group in groups for rule in group["rules"]}
    pages = {path.lstrip("/") for _, path, _ in PAGES}
    assert links
    assert {link.removeprefix("https://tocsin.example.com/").partition("?")[0] for link in links} <= pages


def test_unwritable_directory_is_named(tocsin: Tocsin, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    code, _, errors = tocsin("ops", "export", str(tmp_path / "file"))
    assert (code, f"cannot write {tmp_path}/file" in errors) == (2, True), errors


@pytest.mark.parametrize(
    ("words", "title"),
    [
        ("retries", "Retries and failures"), ("retry", "Retries and failures"), ("backoff", "Retries and failures"),
        ("missed", "Missed times"), ("concurrency", "Concurrency and quotas"), ("slack", "Notifications"),
        ("signals", "Signals"), ("install", "Installation"),
    ],
)  # fmt: skip
def test_ordinary_word_finds_its_page(tocsin: Tocsin, words: str, title: str) -> None:
    code, page, _ = tocsin("help", *words.split())
    assert (code, title.lower() in page.partition("\n")[0].lower()) == (0, True), page[:100]


def test_messages_name_topics_that_exist(tocsin: Tocsin) -> None:
    sources = [path for folder in ("platform", "api", "cli") for path in (ROOT / folder).rglob("*.py")]
    topics = {topic for path in sources for topic in re.findall(r"`tocsin help ([a-z-]+)`", path.read_text())}
    assert {"settings", "api", "secrets"} <= topics
    assert {topic for topic in topics if tocsin("help", topic)[0]} == set()
    assert tocsin("help", "setings")[0] == 2
    assert tocsin("help", "../internals/workflows.md")[1].startswith("# Workflow engine")
    assert tocsin("help", "workflows.md")[1].startswith("# Workflows")
