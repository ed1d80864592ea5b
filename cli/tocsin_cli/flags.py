"""Job documents from command-line flags, for `job create` and `job edit`.

The document contains only the given flags. For `create` the model adds the defaults; `edit` merges the document into
the existing job, in the same way as the API merges a patch.

A schedule is a cron expression, `every 15m`, `at …`, or a one-line mapping. Error messages suggest fixes in one of
these forms, so that they can replace the rejected text.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Annotated, Any

import typer

from tocsin.model.merge import merge_job
from tocsin_cli.exits import ExitCode
from tocsin_cli.failures import Failure, usage
from tocsin_cli.lost_values import last_values, warn_about_json

_ALTERNATIVES = ({"body", "json"}, {"slack", "webhook", "email"})  # fields of a task that exclude each other
_schedule_option = partial(typer.Option, rich_help_panel="Schedule")
_job_option = partial(typer.Option, rich_help_panel="Job options")
# Flags by the JSON pointers of their fields, for error messages.
POINTERS = {
    "#/name": "NAME",
    "#/schedule/cron": "--cron",
    "#/schedule/every": "--every",
    "#/schedule/everySec": "--every",
    "#/schedule/at": "--at",
    "#/schedule/timeZone": "--tz",
    "#/schedule/except": "--except",
    "#/schedule/except/holidays": "--holidays",
    "#/schedule/except/shift": "--shift",
    "#/owner": "--owner",
    "#/labels": "--label",
    "#/timeout": "--timeout",
    "#/timeoutSec": "--timeout",
    "#/tier": "--tier",
    "#/retryPolicy/maxAttempts": "--max-attempts",
    "#/concurrency/overlap": "--overlap",
    "#/pool": "--pool",
    "#/description": "--description",
    "#/after": "--after",
    "#/notify": "--notify",
    "#/serviceLevel/startWithin": "--start-within",
    "#/serviceLevel/startWithinSec": "--start-within",
    "#/serviceLevel/succeedWithin": "--succeed-within",
    "#/serviceLevel/succeedWithinSec": "--succeed-within",
}
Labels = Annotated[
    list[str] | None,
    _job_option("--label", metavar="KEY=VALUE", help="Label; `edit` removes it with `KEY=`. Repeatable."),
]
MaxAttempts = Annotated[
    int | None, _job_option("--max-attempts", help="Maximum number of attempts, including the first.")
]
Overlap = Annotated[
    str | None,
    _job_option("--overlap", help="Overlap policy: allow, skip, queue, queue_one or cancel_running."),
]
ExcludedDays = Annotated[
    list[str] | None,
    _schedule_option(
        "--except", metavar="DAYS", help="Days without runs, such as sat-sun or 12-24. Repeatable."
    ),
]
Holidays = Annotated[
    list[str] | None,
    _schedule_option("--holidays", metavar="CODE", help="Holidays without runs, such as DE-BY. Repeatable."),
]
Channels = Annotated[
    list[str] | None, _job_option("--notify", metavar="CHANNEL", help="Channel for messages. Repeatable.")
]


def document(
    *,
    cron: Annotated[
        str | None, _schedule_option("--cron", help='Cron expression, quoted: "30 2 * * 1-5".')
    ] = None,
    every: Annotated[str | None, _schedule_option("--every", help="Interval, such as 15m.")] = None,
    at: Annotated[
        str | None,
        _schedule_option(
            "--at", help="Time of a single run, such as 2026-03-08T02:30:00Z or `tomorrow 09:00`."
        ),
    ] = None,
    tz: Annotated[str | None, _schedule_option("--tz", help="IANA time zone of the schedule.")] = None,
    owner: Annotated[str | None, _job_option("--owner", help="Contact for the job.")] = None,
    label: Labels = None,
    timeout: Annotated[
        str | None, _job_option("--timeout", help="Time limit of an attempt, such as 90s.")
    ] = None,
    max_attempts: MaxAttempts = None,
    overlap: Overlap = None,
    tier: Annotated[
        str | None, _job_option("--tier", help="Priority tier: critical, default or batch.")
    ] = None,
    pool: Annotated[str | None, _job_option("--pool", help="Worker pool that runs the job.")] = None,
    description: Annotated[str | None, _job_option("--description", help="Description of the job.")] = None,
    excluded: ExcludedDays = None,
    holidays: Holidays = None,
    shift: Annotated[
        str | None, _schedule_option("--shift", help="Move excluded times to the previous or next day.")
    ] = None,
    after: Annotated[
        list[str] | None, _schedule_option("--after", metavar="JOB", help="Upstream job. Repeatable.")
    ] = None,
    notify: Channels = None,
    start_within: Annotated[
        str | None, _job_option("--start-within", help="Service level of the start, such as 5m.")
    ] = None,
    succeed_within: Annotated[
        str | None, _job_option("--succeed-within", help="Service level of the success, such as 1h.")
    ] = None,
) -> dict[str, Any]:
    """Return the part of a job document that the flags set. Raises Failure for contradictory flags."""
    return _without_none(
        schedule=_schedule(
            _without_none(cron=cron, every=every, at=at), tz, _exclusions(excluded, holidays, shift)
        ),
        owner=owner,
        labels=pairs(label, "=", "--label", "KEY=VALUE") if label else None,
        timeout=timeout,
        retryPolicy={"maxAttempts": max_attempts} if max_attempts is not None else None,
        concurrency={"overlap": overlap} if overlap else None,
        tier=tier,
        pool=pool,
        description=description,
        after={"jobs": split_items(after)} if after else None,
        notify={"to": split_items(notify)} if notify else None,
        serviceLevel=_without_none(startWithin=start_within, succeedWithin=succeed_within) or None,
    )


def _exclusions(
    days: Sequence[str] | None, holidays: Sequence[str] | None, shift: str | None
) -> dict[str, Any]:
    return _without_none(
        weekdays=[item for item in split_items(days) if not item[:1].isdigit()] or None,
        dates=[item for item in split_items(days) if item[:1].isdigit()] or None,
        holidays=split_items(holidays) or None,
        shift=shift,
    )


def _schedule(kinds: dict[str, Any], tz: str | None, exclusions: dict[str, Any]) -> dict[str, Any] | None:
    if len(kinds) > 1:
        raise usage(
            f"--{' and --'.join(kinds)} cannot be combined", "use only one of --cron, --every and --at"
        )
    schedule = (as_typed(kinds["cron"]) if "cron" in kinds else kinds) | _without_none(timeZone=tz)
    if exclusions:
        typed = schedule.get("except")
        schedule["except"] = (typed if isinstance(typed, dict) else {}) | exclusions
    return schedule or None


def with_absolute_time(job: dict[str, Any]) -> dict[str, Any]:
    """Return the job with a date instead of `today` or `tomorrow` in the time of its single run."""
    from tocsin.clock import now
    from tocsin.errors import ScheduleError
    from tocsin.schedules.typed_times import absolute, parse_time

    schedule = job.get("schedule") or {}
    if str(schedule.get("at")).lower().startswith(("today", "tomorrow")):
        with suppress(ScheduleError):  # the validation reports it
            time = absolute(parse_time(schedule["at"]), schedule.get("timeZone", "UTC"), now())
            return job | {"schedule": schedule | {"at": time.isoformat()}}
    return job


def split_items(values: Sequence[str] | None) -> list[str]:
    """Return the values of a repeated flag, each of which may be a list with commas."""
    return [item.strip() for value in values or () for item in value.split(",")]


def merge(job: dict[str, Any], change: dict[str, Any]) -> dict[str, Any]:
    """Return the job's canonical document with the values of the flags merged in.

    An empty value removes a label, a header, a variable, `after`, `notify`, a service level or a part of `except`.
    A text or JSON body replaces the previous body of either kind.
    """
    change = dict(change)
    if labels := change.get("labels"):
        change["labels"] = _without_empty(labels, ())
    task = change.pop("task", None)
    for field, names in (("after", "jobs"), ("notify", "to")):
        if change.get(field) == {names: [""]}:
            change[field] = None
    if levels := change.get("serviceLevel"):
        change["serviceLevel"] = _empty_as_none(levels)
    if isinstance(exclusions := (change.get("schedule") or {}).get("except"), dict):
        without_dates = {"dates": None} if exclusions.get("weekdays") == [""] else {}
        change["schedule"] = change["schedule"] | {"except": without_dates | _empty_as_none(exclusions)}
    result = merge_job(job, change)
    if result.get("serviceLevel") is not None and not any(result["serviceLevel"].values()):
        result["serviceLevel"] = None
    if task:
        result["task"] = _merge_task(job["task"], task)
    return result


def _merge_task(task: dict[str, Any], change: dict[str, Any]) -> dict[str, Any]:
    """Return the task with the fields of the flags; a task of another kind replaces it."""
    ((kind, changed),) = change.items()
    current = task.get(kind) or {}
    replaced = {name for names in _ALTERNATIVES if names & changed.keys() for name in names}
    fields = {name: value for name, value in current.items() if name not in replaced} | changed
    for name in changed.keys() & {"headers", "env"}:
        existing = current.get(name, {})
        pairs = existing | _without_empty(changed[name], existing if name == "headers" else ())
        fields[name] = _without_none(**pairs)
    if "kwargs" in changed:
        fields["kwargs"] = current.get("kwargs", {}) | changed["kwargs"]
    return {kind: fields}


def _empty_as_none(values: dict[str, Any]) -> dict[str, Any]:
    return {name: None if value in ("", [""]) else value for name, value in values.items()}


def _without_empty(pairs: dict[str, str], existing: Iterable[str]) -> dict[str, str | None]:
    """Return the pairs as a merge patch in which an empty value removes the name.

    Names are matched with the `existing` ones regardless of case.
    """
    names = {name.lower(): name for name in existing}
    return {names.get(name.lower(), name): value or None for name, value in pairs.items()}


def _without_none(**values: Any) -> dict[str, Any]:
    return {name: value for name, value in values.items() if value is not None}


def pairs(texts: Iterable[str], separator: str, flag: str, form: str) -> dict[str, str]:
    """Return the values of a repeatable flag by their names. Raises Failure (2)."""
    return last_values((_pair(text, separator, flag, form) for text in texts), flag)


def _pair(text: str, separator: str, flag: str, form: str) -> tuple[str, str]:
    name, has_separator, value = text.partition(separator)
    if not has_separator or not name.strip():
        raise usage(f"{flag} {text!r} does not have the form {form}", f"write {flag} {form}")
    return name.strip(), value.strip()


def as_typed(text: str) -> dict[str, Any]:
    """Return the text as the schedule mapping of a job file, without validation. Raises Failure for invalid YAML."""
    from tocsin.schedules.keys import as_mapping

    return _flow_mapping(text.strip()) if text.strip().startswith("{") else as_mapping(text)


def _flow_mapping(text: str) -> dict[str, Any]:
    """Parse a mapping such as `{cron: "0 9 * * *", timeZone: Europe/Berlin}`. Raises Failure."""
    from tocsin.yaml_strict import YamlError, read

    try:
        (document,) = read(f"schedule: {text}")
        value = document.value
    except (YamlError, ValueError) as error:
        raise Failure(
            f"schedule: {error}",
            exit_code=ExitCode.INVALID,
            code="yaml",
            fix='write `{cron: "…", timeZone: …}`',
        ) from None
    schedule = value["schedule"] if isinstance(value, dict) else None
    return schedule if isinstance(schedule, dict) else {}


def task_patch(changes: Sequence[str]) -> dict[str, Any]:
    """Return a merge patch from `FIELD=VALUE` texts, such as `http.json.amount=5`. Values are JSON, or else text."""
    patch: dict[str, Any] = {}
    for change in changes:
        path, separator, text = change.partition("=")
        *parents, name = path.removeprefix("task.").split(".")
        if not separator or not all((*parents, name)):
            raise usage(f"--set {change!r} is not FIELD=VALUE", "write for example --set http.json.amount=5")
        try:
            value = json.loads(text)
            warn_about_json(text)
        except ValueError:
            value = text
        fields = patch
        for parent in parents:
            fields = fields.setdefault(parent, {})
            if not isinstance(fields, dict):
                raise usage(f"--set gives {parent} and a field of it", "set each field once")
        fields[name] = value
    return patch
