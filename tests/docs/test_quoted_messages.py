"""Messages that the manual quotes exist in the product, so that a search for them succeeds."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

import pytest

from tests.guards.sources import all_modules, nodes_of
from tests.support.manual import FENCE
from tests.support.paths import ROOT

VALUE = "\0"  # replaces the variable parts of the product's strings
PHRASE = re.compile(r"(?<![^\s\"(\[])[A-Za-z][a-z]*(?: [a-z]+){2,}(?![^\s,.:;\")\]])")
COMMAND = re.compile(r"\s*(\$|#|--|[A-Z_]+=|(tocsin|celery|docker|kubectl|systemctl|make|sudo) )")
# Pages also show the texts of other programs, settings and diagrams.
FOREIGN = (
    "recovery ended before", "too many connections", "openid email profile", "scheduled time in microseconds",
    "⏎", "Tocsin-Callback-Url", "archive_timeout", "transaction that creates the run", "─ ", "durable(",
)  # fmt: skip
# The product joins these lines from several strings.
COMPOSED = ("Waiting for a free slot", "runs of tier batch", "is needed for", "the repair stopped before")


def quoted_phrases(page: str) -> Iterator[str]:
    """Yield the phrases of three or more words in a page's sample output and inline code."""
    output = [text for language, text in FENCE.findall(page) if language in ("", "text", "console", "json")]
    for line in "\n".join(output).splitlines() + re.findall(r"`([^`]+)`", FENCE.sub("", page)):
        if not COMMAND.match(line) and not any(text in line for text in FOREIGN + COMPOSED):
            yield from PHRASE.findall(line)


def exists(phrase: str, strings: str) -> bool:
    """Return whether a string contains the phrase; one of its words may be a sample value."""
    words = phrase.lower().split()
    variants = [[*words[:index], VALUE, *words[index + 1 :]] for index in range(len(words))]
    return any(" ".join(variant) in strings for variant in (words, *variants))


@pytest.fixture(scope="module")
def strings() -> str:
    """Return the string literals of the product, without docstrings."""
    literals = []
    samples = (ROOT / "compose/samples/samples.py").read_text()
    for source in (samples, *(source for _, source in all_modules())):
        nodes = nodes_of(source)
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        for node in nodes:
            if isinstance(node, ast.JoinedStr):
                literals.append(
                    "".join(
                        str(part.value) if isinstance(part, ast.Constant) else VALUE for part in node.values
                    )
                )
            elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
                literals.append(re.sub(r"%[sdr]|\{\w*\}", VALUE, node.value))
    return "\n".join(literals).lower()


def test_quoted_messages_exist(strings: str) -> None:
    pages = [
        ROOT / "README.md",
        *sorted(page for page in ROOT.glob("docs/*/*.md") if page.parent.name != "internals"),
    ]
    phrases = [(page.name, phrase) for page in pages for phrase in quoted_phrases(page.read_text())]
    assert len(phrases) > 30
    assert [(page, phrase) for page, phrase in phrases if not exists(phrase, strings)] == []


def test_reworded_message_is_detected(strings: str) -> None:
    page = "The log has `lease_lost: the attempt is stopped`, not `lease_lost: the attempt is severed`."
    assert [exists(phrase, strings) for phrase in quoted_phrases(page)] == [True, False]
