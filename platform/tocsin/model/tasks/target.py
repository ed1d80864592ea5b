"""What a task calls, in one line, for the console and the command line. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from typing import Any


def describe_target(task: Mapping[str, Any]) -> str:
    """Return the URL, program or function in the `task` of a job document."""
    kind, fields = next(iter(task.items()))
    if kind == "http":
        return f"{fields.get('method', 'POST')} {fields['url']}"
    if kind == "docker":
        return shlex.join([fields["image"], *(fields.get("command") or ()), *(fields.get("args") or ())])
    if kind == "command":
        return str(fields.get("script") or shlex.join(fields.get("run") or ()))
    if kind == "kubernetes":
        if fields.get("cronJob"):
            return f"CronJob {fields['namespace']}/{fields['cronJob']}"
        images = [str(container.get("image", "")) for container in fields["template"]["spec"]["containers"]]
        return f"{', '.join(images)} in {fields['namespace']}"
    if kind == "notice":  # the address of a webhook is a credential
        return ", ".join(fields.get("email") or ()) or ("Slack" if fields.get("slack") else "webhook")
    return str(fields.get("name", ""))
