"""Builder of the manual's site: `manual_site.py DIRECTORY`. Fails at any warning, such as a dead link or anchor.

The pages keep the paths that they have in the repository, so their links work in both places.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

ROOT = Path(__file__).resolve().parents[1]
CONFIGURATION = ROOT / "ops/zensical.toml"


def build(destination: Path) -> None:
    """Replace the directory with the site. Raises CalledProcessError."""
    with TemporaryDirectory() as temporary:
        pages = Path(temporary, "pages")
        for folder in ("docs", "examples"):
            shutil.copytree(ROOT / folder, pages / folder, ignore=shutil.ignore_patterns("__pycache__"))
        for name in ("README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "LICENSE"):
            shutil.copy(ROOT / name, pages)
        shutil.copy(ROOT / "api/tocsin_api/console/static/icon.svg", pages)
        for page in pages.rglob("*.md"):
            page.write_text(_for_site(page))
        shutil.copy(CONFIGURATION, temporary)
        subprocess.run([sys.executable, "-m", "zensical", "build", "--strict"], cwd=temporary, check=True)
        shutil.rmtree(destination, ignore_errors=True)
        shutil.copytree(Path(temporary, "site"), destination)


def _for_site(page: Path) -> str:
    """Return a page with the differences between GitHub's Markdown and that of the generator removed."""
    # Only GitHub drops the backslash of a bar within code in a table.
    text = re.sub(r"(?m)^\|.*", lambda row: re.sub(r"`[^`]*`", _without_escapes, row[0]), page.read_text())
    # Users search for the product, not for its development or its past.
    is_searched = page.parent.name != "internals" and page.name not in ("CHANGELOG.md", "CONTRIBUTING.md")
    return text if is_searched else f"---\nsearch:\n  exclude: true\n---\n\n{text}"


def _without_escapes(code: re.Match[str]) -> str:
    return code[0].replace("\\|", "|")


if __name__ == "__main__":
    build(Path(sys.argv[1]))
