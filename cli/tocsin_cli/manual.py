"""Pages of the packaged manual, by name and by the words in them."""

from __future__ import annotations

import re
from pathlib import Path

from tocsin_cli.packaged import packaged

_FOLDERS = ("start", "guides", "operation", "reference")  # in the order of preference
# Former pages, whose names remain topics of `tocsin help`, and the pages that have their content.
_MERGED_PAGES = {
    "guides/running-again": "guides/backfills",
    "reference/bodies": "reference/api",
    "reference/celery-steps": "reference/celery-task-rules",
    "reference/database-rules": "reference/server-requirements",
    "reference/operations": "reference/api",
    "reference/process-tasks": "reference/task-kinds",
    "reference/secret-rules": "reference/access-rules",
    "reference/service-level-rules": "reference/notification-rules",
    "reference/temporal-and-dbos": "start/comparison",
    "reference/workflow-streams": "reference/workflow-message-delivery",
    "reference/workflow-tests": "reference/workflows",
}
_ENDING = re.compile(r"(?<=\w{3})(?:ation|ies|ied|ing|es|ed|e|y|(?<!s)s)$")


def pages() -> dict[str, Path]:
    """Return the pages for users by name; of two with the same name, the guide."""
    paths = (path for folder in reversed(_FOLDERS) for path in (packaged("docs") / folder).glob("*.md"))
    return dict(sorted({path.stem: path for path in paths}.items()))


def page(name: str) -> Path | None:
    """Return the page with this name, or with this path as in a link."""
    name = name.removeprefix("../").removesuffix(".md")
    name = next((new for old, new in _MERGED_PAGES.items() if name in (old, Path(old).name)), name)
    paths = packaged("docs").glob("*/*.md")
    return pages().get(name) or next(
        (path for path in paths if f"{path.parent.name}/{path.stem}" == name), None
    )


def search(text: str) -> list[Path]:
    """Return the pages that contain all words of a text, the best first."""
    query_stems = _stems(text)
    paths = [path for folder in _FOLDERS for path in sorted((packaged("docs") / folder).glob("*.md"))]
    ranks = {path: rank for path in paths if query_stems and (rank := _rank(path, query_stems))}
    return sorted(ranks, key=ranks.__getitem__, reverse=True)


def _rank(path: Path, query_stems: list[str]) -> tuple[bool, bool, bool, float] | None:
    """Return whether the title or a heading has the words, whether the page teaches, and the share of the words."""
    text = path.read_text(encoding="utf-8")
    stems = _stems(text)
    if not (count := min(map(stems.count, query_stems))):
        return None
    headings = re.findall(r"(?m)^#+ (.*)", re.sub(r"(?ms)^```.*?^```", "", text))
    matches = [set(query_stems) <= set(_stems(heading)) for heading in headings]
    teaches = path.parent.name != "reference"
    return matches[0], any(matches) and teaches, any(matches), count / len(stems)


def _stems(text: str) -> list[str]:
    return [_ENDING.sub("", word) for word in re.findall(r"[a-z0-9]+", text.lower())]
