"""The manual agrees with the program: commands, settings, links, YAML, and the worked examples of jobs.md.

`tests/cli/dev/test_manual_examples.py` executes the pages that need a server.
"""

from __future__ import annotations

import ast
import itertools
import json
import re
import sys
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import yaml
from typer.main import get_command

from tests.support.manual import FENCE, anchors, blocks, check
from tests.support.paths import ROOT
from tocsin import schedules
from tocsin.config.settings import unknown
from tocsin.model.job import JobDocument, RetryPolicy
from tocsin.model.policy import backoff, decide_catch_up
from tocsin.security.operator_policy import OperatorPolicy
from tocsin.workflows import testing
from tocsin_cli.main import app

DOCS = ROOT / "docs"
PAGES = [ROOT / "README.md", ROOT / "CHANGELOG.md", ROOT / "CONTRIBUTING.md", *sorted(DOCS.rglob("*.md"))]
# Commands in consoles, scripts, pipeline steps and systemd units; a comment begins after two spaces.
SHOWN = re.compile(
    r"^ *(?:\$ |\s*- run: |ExecStart=/opt/tocsin/bin/|(?=tocsin \w+ [\w\"-]))(?:[A-Z_]+=\S+ )*(tocsin .*?)(?:\s{2,}#.*| \|.*| >.*)?$",
    re.MULTILINE,
)
LINK = re.compile(r"\]\(([^)\s:]*)#([^)\s]+)\)")


def shown() -> list[str]:
    texts = (text for page in PAGES for _, text in FENCE.findall(page.read_text()))
    return sorted({line.rstrip("\\").strip() for text in texts for line in SHOWN.findall(text)})


def documents(text: str) -> list[dict[str, Any]]:
    """Return the documents of a YAML block; lines with the same key are alternatives."""
    lines = [line for line in text.splitlines() if line.strip()]
    alternatives = len({line.partition(":")[0] for line in lines}) == 1 < len(lines)
    texts = lines if alternatives else [text]
    return [document for part in texts for document in yaml.safe_load_all(part)]


def mentioned() -> list[str]:
    """Return the commands in running text and tables, with alternatives such as `job pause|resume` written out."""
    texts = {
        text for page in PAGES for text in re.findall(r"`(tocsin [^`]+)`", FENCE.sub("", page.read_text()))
    }
    commands = []
    for text in sorted(texts):
        alternatives = [word.strip("[]").split("|") for word in text.replace("\\|", "|").split()]
        commands += [" ".join(choice) for choice in itertools.product(*alternatives)]
    return commands


def unknown_words(text: str) -> list[str]:
    """Return the commands and options in the text that do not exist; arguments are not checked."""
    command: Any = get_command(app)
    tokens, wrong = iter(text.split()[1:]), []
    for word in tokens:
        context = command.make_context("tocsin", [], resilient_parsing=True)
        if word.startswith("--"):
            options = {
                name: each
                for each in command.get_params(context)
                for name in (*each.opts, *each.secondary_opts)
            }
            option = options.get(word)
            wrong += [word] if option is None else []
            if option is not None and not option.is_flag:
                next(tokens, None)  # its value
        elif re.fullmatch(r"[a-z-]{2,}", word) and hasattr(command, "get_command"):
            following = command.get_command(context, word)
            if following is None:
                return [*wrong, word]
            command = following
    return wrong


def test_manual_contains_commands_to_check() -> None:
    assert len(shown()) > 40


@pytest.mark.parametrize("line", shown())
def test_command_of_the_pages_exists(line: str) -> None:
    check(line)


@pytest.mark.parametrize("line", ["tocsin job paus x", "tocsin job pause --lable a=b", "tocsin run logs"])
def test_check_detects_wrong_commands(line: str) -> None:
    with pytest.raises(Exception, match=r"No such|Missing|paus"):
        check(line)


@pytest.mark.slow
def test_commands_in_running_text_exist() -> None:
    commands = mentioned()
    assert len(commands) > 100
    assert {text: wrong for text in commands if (wrong := unknown_words(text))} == {}
    assert unknown_words("tocsin job paus x") == ["paus"]
    assert unknown_words("tocsin job pause --lable a=b") == ["--lable"]


def test_settings_of_the_pages_exist() -> None:
    names = {name for page in PAGES for name in re.findall(r"\bTOCSIN_[A-Z_]*[A-Z]\b", page.read_text())}
    assert len(names) > 60
    assert [warning for name in sorted(names) if (warning := unknown(name))] == []


def test_links_lead_to_headings() -> None:
    dead = [
        f"{page.relative_to(ROOT)}: {target}#{anchor}"
        for page in PAGES
        for target, anchor in LINK.findall(FENCE.sub("", page.read_text()))
        if anchor not in anchors((page.parent / target).resolve() if target else page)
    ]
    assert dead == []


def test_yaml_of_the_pages_is_valid() -> None:
    """Jobs and parts of jobs, and the operator's policy; pipelines and Prometheus have their own formats."""
    jobs = 0
    for page in sorted(DOCS.rglob("*.md")):
        for document in (each for text in blocks(page, "yaml") for each in documents(text)):
            if document.keys() & {"steps", "scrape_configs", "defaults"}:
                continue
            if document.keys() & {"docker", "commands", "kubernetes", "quotas"}:
                OperatorPolicy.model_validate(document)
                continue
            job = {"name": "x", "task": {"http": {"url": "https://example.com"}}, **document}
            JobDocument.model_validate_json(
                yaml_as_json(job).replace("${env:BILLING_URL}", "https://billing.example.com")
            )
            jobs += 1
    assert jobs > 15


def yaml_as_json(value: Any) -> str:
    return json.dumps(value, default=lambda instant: instant.isoformat())


def test_python_of_the_pages_is_valid() -> None:
    assert sum(len(ast.parse(text).body) for page in PAGES for text in blocks(page, "python")) > 50


def test_timeline_of_retries_is_true() -> None:
    section = (DOCS / "guides/jobs.md").read_text().partition("## Retries")[2].partition("\n## ")[0]
    policy_match = re.search(r"The job has `retryPolicy: (\{.*?\})`", section)
    assert policy_match
    policy = RetryPolicy.model_validate(yaml.safe_load(policy_match[1]))
    rows = re.findall(r"^\| (\d) \| ([\d:]+) \| ([\d:]+) \| (\d+) s \|$", section, re.MULTILINE)
    starts = re.findall(r"^\| \d \| ([\d:]+) \|", section, re.MULTILINE)
    assert len(rows) == 3
    for (attempt, _, failed, seconds), following in zip(rows, starts[1:], strict=True):
        delay = backoff(policy, int(attempt), 0.0)
        assert delay == timedelta(seconds=int(seconds))
        assert f"{datetime.strptime(failed, '%H:%M:%S') + delay:%H:%M:%S}" == following


def test_example_of_missed_times_is_true() -> None:
    section = (DOCS / "guides/jobs.md").read_text().partition("## Missed times")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| `(.+?)` \| ([\d:, ]*)\| ([\d:, ]*)\|$", section, re.MULTILINE)
    assert len(rows) == 4
    hourly = schedules.parse("0 * * * *")
    now = datetime.fromisoformat("2026-03-02T05:20:00+00:00")
    for policy, runs, gap in rows:
        job = {
            "name": "x",
            "task": {"http": {"url": "https://example.com"}},
            "catchUp": yaml.safe_load(policy),
        }
        catch_up = JobDocument.model_validate(job).catch_up
        due: datetime | None = now.replace(hour=2, minute=0)
        fired, dropped = [], []
        while due is not None and due <= now:
            decision = decide_catch_up(hourly, catch_up, due, now)
            fired += [decision.fire] if decision.fire else []
            if decision.gap:
                dropped += [decision.gap.first + timedelta(hours=n) for n in range(decision.gap.count)]
            due = decision.next
        assert [f"{at:%H:%M}" for at in fired] == re.findall(r"[\d:]+", runs), policy
        assert [f"{at:%H:%M}" for at in dropped] == re.findall(r"[\d:]+", gap), policy


def test_tutorial_of_workflows_passes_its_own_test(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    code = blocks(DOCS / "guides/workflows.md", "python")[0]
    test = "\n".join(blocks(DOCS / "guides/testing-workflows.md", "python"))
    monkeypatch.setenv("TOCSIN_API_URL", "http://tocsin.invalid")
    (tmp_path / "approvals.py").write_text(code)
    monkeypatch.syspath_prepend(tmp_path)
    import approvals  # type: ignore[import-not-found]

    try:
        exec(test, dict(vars(approvals)))
    finally:
        del sys.modules["approvals"]


@pytest.mark.parametrize(
    ("page", "name", "arguments", "result"),
    [
        ("activities", "checkout", ("7", 250), "paid 7"),
        ("activities", "checkout", ("7", 250_000), "released 7"),
        ("workflow-rules", "trial", (), "ended after 14 days"),
        ("child-workflows", "express", ("a",), "label of a"),
        ("child-workflows", "reship", ("a",), "label of a"),
        ("child-workflows", "dispatch", ("a",), "Ada"),
        ("child-workflows", "fulfil", (["a", "b"],), ["label of a", "label of b"]),
    ],
)
def test_examples_of_a_workflow_guide_run(page: str, name: str, arguments: Any, result: Any) -> None:
    scope: dict[str, Any] = {"__name__": "guide"}
    for block in blocks(DOCS / f"guides/{page}.md", "python"):
        exec(block, scope)
        if name in scope:
            break
    assert testing.run(scope[name], *arguments).result == result
