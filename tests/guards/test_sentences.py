"""Code decides by codes, never by sentences of its own, so that any message can be reworded."""

from __future__ import annotations

import ast
import re

from tests.guards.sources import PACKAGES, all_modules, nodes_of, shown
from tocsin.model.tasks.celery_task import MISSED_IN_OUTAGE, NOT_SENT

_SENTENCE = re.compile(r"[A-Za-z]+ [A-Za-z]")
# Errors of other programs that have no code of their own, and a command.
FOREIGN = {
    "record layer", "permission denied for", "cannot start any token", "No such container", "exceeded quota",
    "No space left on device", "coroutine raised StopIteration", "tocsin run",
}  # fmt: skip


def compared_sentences(source: str) -> set[str]:
    """Return the texts of several words that are operands of a comparison."""
    comparisons = (node for node in nodes_of(source) if isinstance(node, ast.Compare))
    operands = (operand for node in comparisons for operand in (node.left, *node.comparators))
    items = (item for operand in operands for item in getattr(operand, "elts", [operand]))
    return {
        str(item.value)
        for item in items
        if isinstance(item, ast.Constant) and _SENTENCE.search(str(item.value))
    }


def test_source_compares_no_sentence() -> None:
    assert [
        (shown(path), text) for path, source in all_modules() for text in compared_sentences(source) - FOREIGN
    ] == []


def test_templates_compare_no_sentence() -> None:
    templates = {path.name: path.read_text() for path in PACKAGES["tocsin_api"].rglob("*.html")}
    assert [name for name, text in templates.items() if re.search(r'[=!]= "\w+ \w', text)] == []


def test_guard_detects_a_sentence() -> None:
    assert compared_sentences('state == "paused" or state in (None, "is paused")') == {"is paused"}


def test_sentences_that_identify_stored_rows_are_unchanged() -> None:
    """Released versions have written them without a code, and still write them during an upgrade."""
    assert NOT_SENT == "not sent: "
    assert (
        MISSED_IN_OUTAGE
        == "the broker took no messages for longer than catchUp.windowSec; a newer time is sent instead"
    )
    django = (
        PACKAGES["beatshard"] / "celery_beat/django_synchronize.py"
    ).read_text()  # its import needs settings
    assert 'DISABLED = "disabled in the Django admin"\nINVALID = "not valid in the Django admin: "' in django
