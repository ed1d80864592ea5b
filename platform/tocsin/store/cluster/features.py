"""Features of jobs that older processes cannot execute, and the processes that do not know them yet.

Workers and nodes report the features that they know: a worker in its registration, a node in the partitions that it
takes, whichever coordinator it uses. A job that uses a feature is refused while a process lives that has not reported
it, because that process may receive the job. Jobs without such features cost no query.

To add a feature, add it to `FEATURES`.

Weakness: a node that died owns its partitions until another one takes them, and counts as alive until then. API
processes report nothing; an older one refuses to edit such a job, which it cannot read.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal

from tocsin import __version__
from tocsin.errors import Problem
from tocsin.model.tasks.time_variables import FIELDS, VARIABLE
from tocsin.schedules.keys import as_mapping

if TYPE_CHECKING:  # workers do without SQLAlchemy
    from sqlalchemy import Connection


@dataclass(frozen=True, slots=True, kw_only=True)
class Feature:
    """Part of a job document that one kind of process must know."""

    name: str
    role: Literal["worker", "node"]  # the process that executes it
    pointer: str  # field that uses the feature, such as `#/schedule/except`
    pattern: str = ""  # regular expression for values that use it; any value does if it is empty


_PERIOD = "previousTime|previousDate|unshiftedDate"
_HTTP_TIMES = {"http/url": r"\{\{", "http": r"\{\{\s*nominalLocalTime"}
_YEARLY = r"(?<![0-9-])[0-9]{2}-[0-9]{2}(?![0-9-])"
FEATURES: tuple[Feature, ...] = (
    # An older node would send these runs to the queues of HTTP jobs.
    *(
        Feature(name=kind, role="node", pointer=f"#/task/{kind}")
        for kind in ("command", "function", "kubernetes")
    ),
    Feature(name="notice", role="worker", pointer="#/task/notice"),
    Feature(
        name="notice.details",
        role="worker",
        pointer="#/task/notice/json",
        pattern=r"\{\{\s*(title|error|scheduledAt|url)\b",
    ),
    Feature(name="notify.output", role="node", pointer="#/notify/on", pattern="output"),
    Feature(name="backfill", role="worker", pointer="#/from"),  # of the request that starts one
    Feature(name="backfill", role="node", pointer="#/from"),
    Feature(name="retry.task", role="worker", pointer="#/retry/task"),  # of the request that repeats a run
    Feature(name="schedule.any", role="node", pointer="#/schedule/any"),
    Feature(name="schedule.except", role="node", pointer="#/schedule/except"),
    Feature(name="after", role="node", pointer="#/after"),
    Feature(name="upstream", role="worker", pointer="#/after"),
    Feature(
        name="schedule.workdays", role="node", pointer="#/schedule/cron", pattern=r"(?i)\b(l|\d+)w\b|\bl-\d"
    ),
    # Nodes and workers both read schedules and tasks.
    Feature(name="schedule.calendars", role="node", pointer="#/schedule/except/holidays", pattern=","),
    Feature(name="schedule.calendars", role="worker", pointer="#/schedule/except/holidays", pattern=","),
    Feature(name="schedule.yearly", role="node", pointer="#/schedule/except/dates", pattern=_YEARLY),
    Feature(name="schedule.yearly", role="worker", pointer="#/schedule/except/dates", pattern=_YEARLY),
    Feature(name="template.period", role="node", pointer="#/task/http", pattern=_PERIOD),
    Feature(name="template.period", role="worker", pointer="#/task/http", pattern=_PERIOD),
    Feature(name="template.period", role="worker", pointer="#/retry/task", pattern=_PERIOD),
    Feature(name="retry.time", role="worker", pointer="#/keepTime"),  # of the request that repeats a run
    *(
        Feature(name="template.times", role="worker", pointer=f"{task}/{field}", pattern=pattern)
        for task in ("#/task", "#/retry/task")
        for field, pattern in (_HTTP_TIMES | dict.fromkeys(FIELDS, VARIABLE.pattern)).items()
    ),
    *(
        Feature(name="template.times", role="node", pointer=f"#/task/{field}", pattern=pattern)
        for field, pattern in _HTTP_TIMES.items()
    ),
)

# Index: none; the table has one row per worker.
_OLDER_WORKER = """
SELECT worker_id FROM workers
WHERE expires_at > clock_timestamp() AND NOT coalesce(features, '{}') @> ARRAY[%s::text]
ORDER BY worker_id LIMIT 1
"""
# Index: none; 1,024 rows at most. An older node leaves the report of its predecessor, which has another name.
_OLDER_NODE = """
SELECT owner FROM partitions
WHERE NOT coalesce(
    owner_report @> jsonb_build_object('node', owner, 'features', jsonb_build_array(%s::text)), owner IS NULL
)
ORDER BY owner LIMIT 1
"""


def names() -> list[str]:
    """Return the names of the features that this release knows."""
    return sorted({feature.name for feature in FEATURES})


def node_report(node_id: str) -> dict[str, Any]:
    """Return what a node stores in each partition that it takes."""
    return {"node": node_id, "version": __version__, "features": names()}


def used(document: Mapping[str, Any]) -> list[Feature]:
    """Return the features that a job document, or a merge patch, uses."""
    if isinstance(document.get("schedule"), str):
        document = {**document, "schedule": as_mapping(document["schedule"])}
    return [feature for feature in FEATURES if _uses(_value_at(document, feature.pointer), feature.pattern)]


def _uses(value: Any, pattern: str) -> bool:
    return value is not None and (not pattern or re.search(pattern, str(value)) is not None)


def _value_at(document: Any, pointer: str) -> Any:
    for key in pointer[2:].split("/"):
        if not isinstance(document, dict):
            return None
        document = document.get(key)
    return document


def older_process(conn: Connection, feature: Feature) -> Problem | None:
    """Return the problem if a live process does not know the feature.

    For a worker the connection must be to the first shard, for a node to that of the job.
    """
    statement = _OLDER_WORKER if feature.role == "worker" else _OLDER_NODE
    process = conn.exec_driver_sql(statement, (feature.name,)).scalar()
    if process is None:
        return None
    return Problem(
        pointer=feature.pointer,
        code="previous_release",
        detail=f"{feature.role} {process} runs the previous release, which cannot execute this",
        fix="finish the upgrade",
    )
