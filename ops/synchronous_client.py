"""Generate the synchronous client from the asynchronous one: `python ops/synchronous_client.py`, or `make docs`.

The substitutions below are the only differences. The client must not contain code that they cannot translate.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
SOURCES = [ROOT / "platform/tocsin/client" / name for name in ("asynchronous.py", "asynchronous_runs.py")]
DOCSTRING = '"""Client without asyncio. Generated from `{}` by `make docs`: change that file."""'
_NAMES = {
    r"async (def|with|for) ": r"\1 ",
    r"\bawait ": "",
    r"for item in (.+):\n +yield item\n": r"yield from \1\n",
    r"\bclient\.asynchronous": "client.synchronous",
    r"\bimport asyncio\n": "import time\n",
    r"\basyncio\.sleep": "time.sleep",
    r"\bhttpx\.AsyncClient": "httpx.Client",
    r"\bAsync(Client|Pool|Run|WorkflowRun|Iterator)\b": r"\1",
    r"__a(enter|exit)__": r"__\1__",
    r"\ba(call|close|read|iter_bytes)\(": r"\1(",
}


def target_of(source: Path) -> Path:
    """Return the file that is generated from this one."""
    return source.with_name(source.name.removeprefix("a"))


def render(source: Path) -> str:
    """Return the synchronous form of a module, formatted as by `make format`."""
    text = re.sub(r'\A""".*?"""', DOCSTRING.format(source.name), source.read_text(), flags=re.DOTALL)
    for pattern, name in _NAMES.items():
        text = re.sub(pattern, name, text)
    for arguments in (["check", "--quiet", "--fix", "--exit-zero"], ["format", "--quiet"]):
        command = [sys.executable, "-m", "ruff", *arguments, "--stdin-filename", source.name, "-"]
        text = subprocess.run(
            command, input=text, capture_output=True, text=True, check=True, cwd=ROOT
        ).stdout
    return text


if __name__ == "__main__":
    for path in SOURCES:
        target_of(path).write_text(render(path))
