"""Batch actions on jobs, runs or workflows, selected by name or by options. A selection by options is confirmed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Literal

import typer

from tocsin_cli import completion
from tocsin_cli.client import Client, job_path
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, note, usage
from tocsin_cli.options import Format, From, JobOption, To, period_of
from tocsin_cli.retries import confirm_retry
from tocsin_cli.terminal import Progress, confirm, warn_about_runs
from tocsin_cli.views.counts import counted
from tocsin_cli.views.emit import emit_result
from tocsin_cli.views.tables import clean, shown_run_id

BATCH_SIZE = 100  # items per request
_ITEM_SECONDS = 1.0  # added to the timeout, because each item has a transaction of its own
_MAX_NAMED_ITEMS = 5  # items named in messages
_MAX_ITEMS = 1_000_000
_PAST_TENSE = {
    "pause": "paused",
    "resume": "resumed",
    "delete": "deleted",
    "cancel": "cancelled",
    "retry": "retried",
    "retry-now": "retried",
    "terminate": "terminated",
}

Jobs = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="[JOB]...",
        help="Names or IDs; default: selected by options.",
        autocompletion=completion.job_names,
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
    typer.Option(
        "--status",
        help="Runs with these statuses, separated by commas: failed,skipped.",
        autocompletion=completion.statuses,
    ),
]
Reasons = Annotated[
    str | None,
    typer.Option(
        "--reason",
        "--why",
        metavar="REASON",
        autocompletion=completion.reasons,
        help="Runs with these reasons, separated by commas: timeout,http_status.",
    ),
]
Cause = Annotated[
    str | None, typer.Option("--cause", help="Runs with this cause, as `tocsin failure summary` shows it.")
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

    job_option: JobOption = None
    status: Status = None
    name: Name = None
    owner: Owner = None
    label: Label = None
    reasons: Reasons = None
    cause: Cause = None
    since: Since = None
    start: From = None
    end: To = None

    def parameters(self, client: Client) -> dict[str, Any]:
        """Return the options as query parameters of GET /runs. Raises Failure."""
        if self.job_option and self.name:
            raise usage("a job cannot be combined with --name", "omit one of them")
        values = {"status": self.status, "reason": self.reasons, "cause": self.cause}
        values |= period_of(self.since, self.start, self.end, client.now)
        name = client.get(job_path(self.job_option))["name"] if self.job_option else self.name
        return job_filter(name, self.owner, self.label) | {
            key: value for key, value in values.items() if value
        }


def check_count(noun: str, count: int, expect: int | None) -> None:
    """Raise Failure (5) if --expect is given and is not the number of matches."""
    if expect is not None and expect != count:
        raise Failure(
            f"expected {counted(expect, noun)}, found {count}",
            exit_code=ExitCode.CONFLICT,
            code="count_differs",
            fix=f"list the {noun}s, and "
            + (f"use --expect {count} if you mean all of them" if count else "correct the filter"),
        )


def check_selection(kind: str, names: Sequence[str], selection: Mapping[str, Any]) -> None:
    """Raise Failure (2) unless the items are selected either by name or by options."""
    if bool(names) == bool(selection):
        detail = "given both by name and by options" if names else "not selected"
        raise usage(f"{kind} are {detail}", f"pass names of {kind}, or options such as --label team=billing")


def counted_names(names: Sequence[str], noun: str) -> str:
    """Return the number of items with the first names, such as `2 jobs (a, b)`."""
    more = f" and {len(names) - _MAX_NAMED_ITEMS} more" if len(names) > _MAX_NAMED_ITEMS else ""
    return f"{counted(len(names), noun)} ({', '.join(map(clean, names[:_MAX_NAMED_ITEMS]))}{more})"


def active_jobs(client: Client, selection: Mapping[str, Any], expect: int | None) -> list[str]:
    """Return the names of the matching jobs that are not paused, and report the paused ones. Raises Failure."""
    jobs = list(client.items("/jobs", _MAX_ITEMS, **selection))
    _note_pauses([job for job in jobs if job["paused"]], "left out, already paused")
    names = [job["name"] for job in jobs if not job["paused"]]
    check_count("job", len(names), expect)
    return names


def _note_pauses(jobs: Sequence[Mapping[str, Any]], prefix: str) -> None:
    """Print a line for each reason for which the jobs are paused; the rarest is last, next to the question."""
    names_by_reason: dict[str | None, list[str]] = {}
    for job in jobs:
        names_by_reason.setdefault(job.get("pauseReason"), []).append(job["name"])
    for reason, names in sorted(names_by_reason.items(), key=lambda group: -len(group[1])):
        explanation = f'for "{clean(reason)}"' if reason else "without a reason"
        note(f"{prefix} {explanation}: {counted_names(names, 'job')}")


def apply_action(
    client: Client,
    kind: Literal["jobs", "runs", "workflows"],
    action: str,
    names: Sequence[str],
    selection: dict[str, Any],
    *,
    reason: str | None = None,
    options: Mapping[str, Any] | None = None,
    expect: int | None = None,
    yes: bool = False,
    output: Format | None = None,
) -> int:
    """Apply an action to the named or matching items, and return the exit code. Raises Failure."""
    check_selection(kind, names, selection)
    noun = kind.removesuffix("s")
    ids = list(dict.fromkeys(map(client.run_id, names) if kind != "jobs" else names))
    titles: dict[str, str] = {}
    if selection and (kind, action) == ("jobs", "pause"):
        ids = active_jobs(client, selection, expect)
    elif selection:
        key = "name" if kind == "jobs" else "runId"
        items = list(client.items(f"/{kind}", _MAX_ITEMS, **selection))
        if kind == "workflows":  # oldest first: a parent would otherwise continue with the end of its child
            items.reverse()
        ids = [item[key] for item in items]
        titles = {item[key]: item["workflowId"] for item in items if kind == "workflows"}
        check_count(noun, len(ids), expect)
        if (kind, action) == ("jobs", "resume"):
            _note_pauses(items, "paused")
    if not ids:
        note(f"no {kind} match")
        emit_result({"done": 0, "refused": []}, output, name="done")
        return ExitCode.OK
    question = None
    if (selection and expect is None) or action == "delete":
        named = counted_names([titles.get(name) or shown_run_id(name) for name in ids], noun)
        question = f"{action.removesuffix('-now').capitalize()} {named}?"
    if action == "retry":
        is_confirmed = confirm_retry(client, ids, question, yes=yes)
    else:
        is_confirmed = question is None or confirm(question, yes=yes)
    fields = {"reason": reason, **(options or {})}
    return _send_batches(client, kind, action, ids, fields, output) if is_confirmed else ExitCode.NO


def _send_batches(
    client: Client, kind: str, action: str, ids: list[str], fields: Mapping[str, Any], output: Format | None
) -> int:
    progress = Progress(len(ids), _PAST_TENSE[action])
    processed = 0
    refused = []
    path = "/workflow-actions" if kind == "workflows" else f"/{kind}/batch"
    for start in range(0, len(ids), BATCH_SIZE):
        batch = ids[start : start + BATCH_SIZE]
        response = client.post(
            path, {"action": action, kind: batch, **fields}, waits=len(batch) * _ITEM_SECONDS
        )
        processed += response["done"]
        refused += response["refused"]
        warn_about_runs(response, is_of_runs=kind == "runs")
        progress.add(len(batch))
    for item in refused[:_MAX_NAMED_ITEMS]:
        note(f"{item['id'].removeprefix('name:')}: {item['detail']}; {item['fix']}")
    if len(refused) > _MAX_NAMED_ITEMS:
        note(f"… and {len(refused) - _MAX_NAMED_ITEMS} more refused")
    share = f"{processed} of " if refused else ""
    note(f"{_PAST_TENSE[action]}: {share}{counted(len(ids), kind.removesuffix('s'))}")
    emit_result({"done": processed, "refused": refused}, output, name="done")
    return ExitCode.NO if refused else ExitCode.OK
