"""Shell scripts as the work of tasks. Tests import this module, which registers no task."""

import hashlib
import json
import os
import subprocess


def execute(script, text):
    """Return the JSON that the script prints; its variable INPUT has the text."""
    ended = subprocess.run(
        ["sh", "-c", script], env={**os.environ, "INPUT": text}, capture_output=True, check=False
    )
    if ended.returncode:
        raise RuntimeError(f"the script failed: {ended.stderr.decode()}")
    return json.loads(ended.stdout or "null")


def digest(value):
    """Return a short text that differs for values of different types."""
    text = repr(value)
    return text if len(text) < 200 else hashlib.sha256(text.encode()).hexdigest()
