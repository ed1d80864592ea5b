"""SQL for the target of a job, by which failures are grouped."""

from __future__ import annotations

from tocsin.model.tasks.task_kinds import JOB_KINDS, TASK_KINDS, TaskKind


def _target_of(kind: TaskKind) -> str:
    paths = (f"task,{kind.name},{field.replace('.', ',')}" for field in kind.target_fields)
    values = ", ".join(f"j.definition #>> '{{{path}}}'" for path in paths)
    target = f"coalesce({values})" if values else "j.name"
    return f"substring({target} FROM '{kind.target_pattern}')" if kind.target_pattern else target


_CASES = " ".join(f"WHEN '{name}' THEN {_target_of(TASK_KINDS[name])}" for name in JOB_KINDS)
# The host, image or name that the task of the job `j` uses.
TARGET_SQL = f"CASE j.task_kind {_CASES} ELSE j.definition -> 'task' -> j.task_kind ->> 'name' END"
