"""Confirmation before workflows are retried from the beginning, which repeats their finished activities."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from itertools import islice

from tocsin_cli.client import Client
from tocsin_cli.failures import note
from tocsin_cli.terminal import confirm, interactive
from tocsin_cli.views.counts import counted

_BATCH = 1000  # runs per request
_MAX_NAMES = 10


def confirm_retry(client: Client, runs: Iterable[str], question: str | None = None, *, yes: bool) -> bool:
    """Show what the workflows among the runs would repeat, and ask. `question` is asked for any kind of run.

    Without a terminal, workflows only cause a warning: scripts of earlier releases do not pass `--yes`.
    """
    if yes:
        return True
    workflows, finished = _preview(client, runs)
    if workflows:
        _warn(workflows, finished)
    if question or (workflows and interactive()):
        return confirm(question or "Start over?", yes=False)
    if workflows:
        note("continuing without a terminal; add --yes, which a later release will require")
    return True


def _preview(client: Client, runs: Iterable[str]) -> tuple[int, Counter[str]]:
    workflows = 0
    finished = Counter[str]()
    remaining = iter(runs)
    while batch := list(islice(remaining, _BATCH)):
        preview = client.post("/runs/retry-preview", {"runs": batch})
        workflows += preview["workflows"]
        finished.update(preview["finished"])
    return workflows, finished


def _warn(workflows: int, finished: Counter[str]) -> None:
    subject = "1 workflow starts" if workflows == 1 else f"{workflows} workflows start"
    note(
        f"warning: {subject} from the beginning; finished activities and children to repeat: {finished.total()}"
    )
    for name, count in finished.most_common(_MAX_NAMES):
        note(f"{count:>7}  {name}")
    if len(finished) > _MAX_NAMES:
        note(f"         and {counted(len(finished) - _MAX_NAMES, 'other function')}")
    note("to continue from the failure instead, run `tocsin workflow reset RUN`")
