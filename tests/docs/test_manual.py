"""The manual agrees with the program: commands, settings, links and YAML.

`tests/cli/dev/test_manual_examples.py` executes the pages that need a server.
"""

from __future__ import annotations

import ast
import itertools
import json
import re
from typing import Any

import pytest
import yaml
from typer.main import get_command

from tests.support.manual import FENCE, anchors, blocks, check
from tests.support.paths import ROOT
from tocsin.config.settings import unknown
from tocsin.model.job import JobDocument
from tocsin.security.operator_policy import OperatorPolicy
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
