"""Tables of runs, unresolved failures and workflow histories."""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import partial
from typing import Any

from tocsin.model.status import FINAL
from tocsin.workflows.history.events import INPUTS
from tocsin_cli.views.emit import Cells, Columns, Item, Table, table_of
from tocsin_cli.views.tables import clean
from tocsin_cli.views.times import Clock, parse_instant, span

_AWAITED = {
    "worker": "a worker",
    "node": "a node",
    "maintenance": "maintenance",
    "overlap": "earlier runs",
    "limit": "a free slot",
    "team_limit": "a free slot of the team",
}
_LATE = 10.0  # seconds after which a late start is explained
_MAX_VALUE_LENGTH = 70  # characters of arguments and results
# Fields of `run summary --by`, with their keys in a group of the API.
GROUP_KEYS = {
    "cause": "cause",
    "reason": "reason",
    "job": "jobName",
    "status": "status",
    "hour": "hour",
    "day": "day",
}


def run_table(clock: Clock, zone: str | None = None, *, named: bool = False) -> Table:
    """Return the table of runs; `zone` is that of their job, if it is known. `named` adds the job of each run."""
    columns: Columns = {"RUN": "runId", "JOB": "jobName"} if named else {"RUN": "runId"}
    columns |= {
        "STATUS": status_of,
        "SCHEDULED": lambda run: clock.show(scheduled_time(run), zone or clock.zone(run)),
        "LATE": lambda run: _span(run.get("latenessSec")),
        "DURATION": lambda run: _span(run.get("durationSec")),
        "ATTEMPT": "attempt",
        "ORIGIN": lambda run: next(filter(run.get, ("backfill", "notification")), run.get("origin")),
        "REASON": reason_of,
        "JOB": "jobName",
        "STARTED": clock.column("startedAt", zone),
        "FINISHED": clock.column("finishedAt", zone),
        "HTTP": "httpStatus",
    }
    return table_of(columns, wide=("STARTED", "FINISHED", "HTTP", *([] if named else ["JOB"])))


def waiting_table(clock: Clock) -> Table:
    """Return the table of waiting runs."""
    columns: Columns = {
        "RUN": "runId",
        "JOB": "jobName",
        "WAITS FOR": "cause",
        "SINCE": clock.column("since"),
        "TARGET": "target",
        "TIER": "tier",
        "POOL": "pool",
        "SCHEDULED": clock.column("nominalTime"),
    }
    return table_of(columns, wide=("POOL", "SCHEDULED"))


def scheduled_time(run: Item) -> str | None:
    """Return the scheduled time that the task of a run gets."""
    return run.get("keptTime") or run.get("nominalTime")


def status_of(run: Item) -> str:
    """Return the status in words for people: the stored `scheduled` also stands for running, blocked and retrying."""
    status: str = run["status"]
    if status in FINAL or status == "running":
        return status
    if run.get("reason") == "paused":
        return "paused"
    if run.get("reason") in ("sleeping", "polling") or (
        run.get("kind") == "workflow" and run.get("startedAt")
    ):
        return "running"
    if status == "scheduled" and run.get("reason") == "upstream":
        return "blocked"
    return "retrying" if status == "scheduled" and run.get("attempt") else status


def _span(seconds: float | None) -> str:
    return "-" if seconds is None else span(max(seconds, 0.0))


def reason_of(run: Item) -> str:
    """Return a short reason for the outcome of a run, `-` if there is none."""
    if run.get("reason") == "http_status" and run.get("httpStatus"):
        return f"http {run['httpStatus']}"
    if run.get("reason") == "upstream" and run.get("status") == "scheduled" and run.get("upstreams"):
        missing = [upstream["job"] for upstream in run["upstreams"] if upstream["status"] != "succeeded"]
        return f"by {', '.join(missing) or 'upstream jobs'}"
    if run.get("reason") == "sleeping":
        return "-"
    return run.get("error") or run.get("reason") or _delay(run) or "-"


def _delay(run: Item) -> str | None:
    """Return why a run without another reason started late."""
    if (run.get("latenessSec") or 0.0) < _LATE:
        return None
    if run.get("redriven"):
        return "retried"
    if not (delay := run.get("delay")):
        return None
    if delay["cause"] == "upstream" and run.get("upstreams"):
        return f"late: ran after {', '.join(upstream['job'] for upstream in run['upstreams'])}"
    if delay["cause"] not in _AWAITED:
        return f"late: started {span(run['latenessSec'])} after its time"
    return f"late: waited {span(delay['sec'])} for {_AWAITED[delay['cause']]}"


def progress(run: Item, clock: Clock) -> str:
    """Return a line about the current state of a watched run."""
    line = status_of(run)
    next_time = partial(clock.column("nextAttemptAt"), run)
    if run.get("reason") == "polling":
        line = f"waiting for the target; next poll {next_time()}"
    elif run.get("reason") in {"sleeping", "paused"}:
        line = "paused" if run["reason"] == "paused" else "running"
        line += f"; next timer {next_time()}" if run.get("nextAttemptAt") else ""
    elif run["status"] == "scheduled" and run.get("attempt") and not awaits_repetition(run):
        line = f"attempt {run['attempt']} failed: {last_failure(run)}"
        if run.get("nextAttemptAt"):
            line += f"; retry {next_time()}"
    elif run["status"] in {"running", "queued"}:
        line += f", attempt {run.get('attempt', '-')}"
        details = [f"{run['progress']}%"] if run.get("progress") is not None else []
        details += [run["progressNote"]] if run.get("progressNote") else []
        line += f", {': '.join(details)}" if details else ""
    elif run["status"] in {"failed", "cancelled", "skipped"}:
        line += f": {reason_of(run)}"
    elif run.get("durationSec") is not None:
        line += f" in {span(run['durationSec'])}"
    return clean(line)  # the target's message may contain terminal control characters


def awaits_repetition(run: Item) -> bool:
    """Return whether a run was started again, and all its attempts are from before that."""
    return bool(run.get("redriven")) and not run.get("startedAt")


def last_failure(run: Item) -> str:
    """Return the reason of the latest recorded failure."""
    attempts = run.get("attempts") or []
    return reason_of(attempts[-1] if attempts else run)


def last_traceback(failures: Sequence[Item]) -> str:
    """Return the last traceback of runs, attempts or events as lines below a table; empty if they have none."""
    traceback = next((failure["traceback"] for failure in reversed(failures) if failure.get("traceback")), "")
    if not isinstance(traceback, str):
        traceback = "The traceback is encrypted: set TOCSIN_WORKFLOW_CODEC to the codec of the workers."
    return traceback and "".join(f"\n{clean(line)}" for line in traceback.splitlines()) + "\n"


def failed_run_table(clock: Clock) -> Table:
    """Return the table of unresolved failures."""
    columns: Columns = {
        "RUN": "runId",
        "JOB": "jobName",
        "FAILED": clock.column("failedAt"),
        "ATTEMPTS": "attempts",
        "REASON": reason_of,
        "SCHEDULED": lambda run: clock.show(scheduled_time(run), clock.zone(run)),
        "OWNER": "owner",
    }
    return table_of(columns, wide=("OWNER",))


def message_table(clock: Clock) -> Table:
    """Return the table of messages that no worker could decode."""
    columns: Columns = {
        "MESSAGE": "messageId",
        "QUEUE": "queue",
        "RECEIVED": clock.column("receivedAt"),
        "BYTES": "size",
        "REASON": "reason",
    }
    return table_of(columns)


def history_table(clock: Clock) -> Table:
    """Return the table of a history, with the decisions of the code indented below the inputs that caused them."""

    def build(events: Sequence[Item], wide: bool) -> Cells:
        names = {_key(event["data"]): event["data"]["name"] for event in events if "name" in event["data"]}
        rows = [
            [str(event["number"]), clock.show(event["at"]), _kind(event), clean(_details(event, names, wide))]
            for event in events
        ]
        return ["EVENT", "TIME", "KIND", "DETAILS"], rows

    return build


def _key(data: Item) -> Any:
    """Return the key of an activity, timer or update; a unique object for other events."""
    return data.get("seq") or data.get("id") or object()


def _kind(event: Item) -> str:
    kind = str(event["kind"]).replace("_wanted", " scheduled").replace("_", " ")
    return kind if event["kind"] in INPUTS else f"  {kind}"


def _details(event: Item, names: dict[Any, Any], wide: bool) -> str:
    data = event["data"]
    name = data.get("name") or names.get(_key(data)) or ""
    number = f"#{data['seq']} " if "seq" in data else ""
    value = next((data[key] for key in ("error", "result", "fireAt", "reason", "value") if key in data), None)
    if value is None and (data.get("args") or data.get("kwargs")):
        value = _call_text(data.get("args") or (), data.get("kwargs") or {})
    if data.get("recordArgs") is False:
        value = "(arguments not recorded)"
    text = "" if value is None else value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    if len(text) > _MAX_VALUE_LENGTH and not (wide or "error" in data):
        text = f"{text[:_MAX_VALUE_LENGTH]}…"
    return f"{number}{name} {text}".strip() or "-"


def _call_text(args: Sequence[Any], kwargs: Item) -> str:
    from tocsin.workflows.values.data import display_json

    named = ", ".join(f"{display_json(name)}: {display_json(value)}" for name, value in kwargs.items())
    return "[" + ", ".join([*map(display_json, args), *([f"{{{named}}}"] if kwargs else ())]) + "]"


def summary_table(clock: Clock, zone: str | None, fields: Sequence[str], *, complete: bool) -> Table:
    """Return the table of runs grouped by `fields`; incomplete counts end with `+`."""
    suffix = "" if complete else "+"
    columns: Columns = {
        field.upper(): (lambda group: clock.show(group["hour"], zone))
        if field == "hour"
        else GROUP_KEYS[field]
        for field in fields
    }
    columns |= {
        "RUNS": lambda group: f"{group['count']}{suffix}",
        "JOBS": lambda group: f"{group['jobs']}{suffix}",
        "NEWEST": clock.column("newestTime", zone),
        "RUN": "newestRunId",
        "OLDEST": clock.column("oldestTime", zone),
        "ERROR": "error",
    }
    return table_of(columns, wide=("RUN", "OLDEST"))


def timeline_table(clock: Clock, zone: str | None) -> Table:
    """Return the table of a workflow's activities, child workflows and timers."""
    columns: Columns = {
        "EVENT": "event",
        "KIND": "kind",
        "NAME": "name",
        "STATUS": "status",
        "STARTED": lambda span: clock.show(span.get("startedAt"), zone),
        "DURATION": _duration,
        "END-EVENT": "endedBy",
        "RUN": "runId",
        "ERROR": "error",
        "ARGUMENTS": _arguments,
    }
    return table_of(columns, wide=("RUN", "ARGUMENTS"))


def _arguments(span: Item) -> str:
    call = {name: span[name] for name in ("args", "kwargs", "recordArgs") if span.get(name) is not None}
    return _details({"data": call}, {}, wide=False)


def _duration(item: Item) -> str:
    start = item["startedAt"]
    end = item["endedAt"]
    return _span((parse_instant(end) - parse_instant(start)).total_seconds() if end else None)
