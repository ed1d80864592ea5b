"""Generate the synchronous client from the asynchronous one: `python ops/synchronous_client.py > …/synchronous.py`.

The substitutions below are the only differences. The client must not contain code that they cannot translate.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
SOURCE = ROOT / "platform/tocsin/client/asynchronous.py"
DOCSTRING = '"""The client without asyncio. Made from `asynchronous.py` by `make docs`: change that one."""'
_NAMES = {
    r"async (def|with|for) ": r"\1 ",
    r"\bawait ": "",
    r"\bimport asyncio\n": "import time\n",
    r"\basyncio\.sleep": "time.sleep",
    r"\bhttpx\.AsyncClient": "httpx.Client",
    r"\bAsync(Client|Pool|Run|WorkflowRun|Iterator)\b": r"\1",
    r"__a(enter|exit)__": r"__\1__",
    r"\ba(close|read|iter_bytes)\(": r"\1(",
}


def render() -> str:
    """Return the source of the module, formatted as by `make format`."""
    text = re.sub(r'\A""".*?"""', DOCSTRING, SOURCE.read_text(), flags=re.DOTALL)
    for pattern, name in _NAMES.items():
        text = re.sub(pattern, name, text)
    for arguments in (["check", "--quiet", "--fix", "--exit-zero"], ["format", "--quiet"]):
        command = [sys.executable, "-m", "ruff", *arguments, "--stdin-filename", SOURCE.name, "-"]
        text = subprocess.run(
            command, input=text, capture_output=True, text=True, check=True, cwd=ROOT
        ).stdout
    return text


if __name__ == "__main__":
    sys.stdout.write(render())
