"""Batch actions on jobs or runs, selected by name or by options. A selection by options must be confirmed."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Literal

import typer

from tocsin_cli.client import Client
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, note, usage
from tocsin_cli.options import start_of
from tocsin_cli.retries import confirm_retry
from tocsin_cli.terminal import Progress, confirm

BATCH_SIZE = 100  # items per request
_MAX_NAMED_ITEMS = 5  # items named in messages
_MAX_ITEMS = 1_000_000
_PAST_TENSE = {
    "pause": "paused", "resume": "resumed", "delete": "deleted", "cancel": "cancelled", "retry": "started again",
}  # fmt: skip

Jobs = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[JOB]...", help="Names or IDs; default: selected by options.", show_default=False
    ),
]
Runs = Annotated[
    list[str] | None,
    typer.Argument(metavar="[RUN]...", help="IDs; default: selected by options.", show_default=False),
]
Name = Annotated[
    str | None,
    typer.Option("--name", metavar="PATTERN", help="Jobs with this name; `*` matches any text: 'nightly-*'."),
]
Owner = Annotated[str | None, typer.Option("--owner", help="Jobs with this owner.")]
Label = Annotated[
    list[str] | None, typer.Option("--label", metavar="KEY=VALUE", help="Jobs with this label. Repeatable.")
]
Status = Annotated[
    str | None,
    typer.Option("--status", help="Runs with these statuses, separated by commas: failed,skipped."),
]
Why = Annotated[
    str | None,
    typer.Option(
        "--why", metavar="REASON", help="Runs with these reasons, separated by commas: timeout,http_status."
    ),
]
Since = Annotated[
    str | None,
    typer.Option(
        "--since", metavar="DURATION", help="Runs scheduled within this time, such as 2h; default: a day."
    ),
]
Expect = Annotated[
    int | None,
    typer.Option(
        "--expect", min=0, help="Expected number of matches; with another number nothing is changed."
    ),
]


def job_filter(name: Name = None, owner: Owner = None, label: Label = None) -> dict[str, Any]:
    """Return the options that select jobs as query parameters of GET /jobs."""
    return {key: value for key, value in {"name": name, "owner": owner, "label": label}.items() if value}


@dataclass(frozen=True)
class RunFilter:
    """Options that select runs."""

    status: Status = None
    name: Name = None
    owner: Owner = None
    label: Label = None
    why: Why = None
    since: Since = None

    def parameters(self, client: Client) -> dict[str, Any]:
        """Return the options as query parameters of GET /runs."""
        values = {"status": self.status, "reason": self.why, "from": start_of(self.since, client.now)}
        return job_filter(self.name, self.owner, self.label) | {
            key: value for key, value in values.items() if value
        }


def apply_action(
    client: Client,
    kind: Literal["jobs", "runs"],
    action: str,
    names: Sequence[str],
    selection: dict[str, Any],
    *,
    reason: str | None = None,
    expect: int | None = None,
    yes: bool = False,
) -> int:
    """Apply an action to the named or matching items, and return the exit code. Raises Failure."""
    if bool(names) == bool(selection):
        detail = "given both by name and by options" if names else "not selected"
        raise usage(f"{kind} are {detail}", f"pass names of {kind}, or options such as --label team=billing")
    ids = list(dict.fromkeys(names))
    if selection:
        key = "name" if kind == "jobs" else "runId"
        ids = [item[key] for item in client.items(f"/{kind}", _MAX_ITEMS, **selection)]
        if expect not in (None, len(ids)):
            raise Failure(
                f"expected {expect} {kind}, found {len(ids)}",
                exit_code=ExitCode.CONFLICT,
                code="count_differs",
                fix=f"list the {kind}, and use --expect {len(ids)} if you mean all of them",
            )
        if not ids:
            note(f"no {kind} match")
            return ExitCode.OK
    question = None
    if (selection and expect is None) or action == "delete":
        more = f" and {len(ids) - _MAX_NAMED_ITEMS} more" if len(ids) > _MAX_NAMED_ITEMS else ""
        question = f"{action.capitalize()} {len(ids)} {kind} ({', '.join(ids[:_MAX_NAMED_ITEMS])}{more})?"
    if action == "retry":
        is_confirmed = confirm_retry(client, ids, question, yes=yes)
    else:
        is_confirmed = question is None or confirm(question, yes=yes)
    return _send_batches(client, kind, action, ids, reason) if is_confirmed else ExitCode.NO


def _send_batches(client: Client, kind: str, action: str, ids: list[str], reason: str | None) -> int:
    progress, processed, refused = Progress(len(ids), _PAST_TENSE[action]), 0, []
    for start in range(0, len(ids), BATCH_SIZE):
        batch = ids[start : start + BATCH_SIZE]
        response = client.post(f"/{kind}/batch", {"action": action, kind: batch, "reason": reason})
        processed += response["done"]
        refused += response["refused"]
        progress.add(len(batch))
    for item in refused[:_MAX_NAMED_ITEMS]:
        note(f"{item['id'].removeprefix('name:')}: {item['detail']}; {item['fix']}")
    if len(refused) > _MAX_NAMED_ITEMS:
        note(f"… and {len(refused) - _MAX_NAMED_ITEMS} more were refused")
    noun = kind.removesuffix("s") if len(ids) == 1 else kind
    note(
        f"{_PAST_TENSE[action]}: {processed} of {len(ids)} {noun}"
        if refused
        else f"{_PAST_TENSE[action]}: {processed} {noun}"
    )
    if action == "delete":
        note("runs that have not ended continue; cancel them with `tocsin run cancel`")
    return ExitCode.NO if refused else ExitCode.OK
