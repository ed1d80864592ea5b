"""Features of jobs that older processes cannot execute, and the processes that do not know them yet.

Workers and nodes report the features that they know: a worker in its registration, a node in the partitions that it
takes, whichever coordinator it uses. A job that uses a feature is refused while a process lives that has not reported
it, because that process may receive the job. Jobs without such features cost no query.

`FEATURES` lists only what the previous release lacks. Its API still asks for the names of its own list, so these are
reported for one more release, from `earlier_releases.FEATURE_NAMES`.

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
from tocsin.model.tasks.task_kinds import JOB_KINDS
from tocsin.store import earlier_releases

if TYPE_CHECKING:  # workers do without SQLAlchemy
    from sqlalchemy import Connection


@dataclass(frozen=True, slots=True, kw_only=True)
class Feature:
    """Part of a job document that one kind of process must know."""

    name: str
    role: Literal["worker", "node"]  # the process that executes it
    pointer: str  # field that uses the feature, such as `#/notify/on`
    pattern: str = ""  # regular expression for values that use it; any value does if it is empty


FEATURES: tuple[Feature, ...] = (
    *(
        Feature(name=kind, role="worker", pointer=f"#/task/{kind}")
        for kind in JOB_KINDS
        if kind not in earlier_releases.JOB_KINDS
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
    return sorted({*earlier_releases.FEATURE_NAMES, *(feature.name for feature in FEATURES)})


def node_report(node_id: str) -> dict[str, Any]:
    """Return what a node stores in each partition that it takes."""
    return {"node": node_id, "version": __version__, "features": names()}


def used(document: Mapping[str, Any]) -> list[Feature]:
    """Return the features that a job document, or a merge patch, uses."""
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
