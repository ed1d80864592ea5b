"""SQL for the target of a job or run, by which failures are grouped and slots are limited."""

from __future__ import annotations

from tocsin.model.tasks.task_kinds import JOB_KINDS, MAX_TARGET_CHARS, TASK_KINDS, TaskKind


def _target_of(kind: TaskKind, document: str) -> str:
    paths = (f"task,{kind.name},{field.replace('.', ',')}" for field in kind.target_fields)
    values = ", ".join(f"{document} #>> '{{{path}}}'" for path in paths)
    target = f"coalesce({values})" if values else "j.name"
    return f"substring({target} FROM '{kind.target_pattern}')" if kind.target_pattern else target


_CASES = " ".join(f"WHEN '{name}' THEN {_target_of(TASK_KINDS[name], 'j.definition')}" for name in JOB_KINDS)
# The host, image or name that the task of the job `j` uses.
TARGET_SQL = f"CASE j.task_kind {_CASES} ELSE j.definition -> 'task' -> j.task_kind ->> 'name' END"


def _admission_target(kind: str, document: str) -> str:
    cases = " ".join(
        f"WHEN '{name}' THEN "
        + (f"'{task_kind.shared_target}'" if task_kind.shared_target else _target_of(task_kind, document))
        for name, task_kind in TASK_KINDS.items()
    )
    return f"left(coalesce(CASE {kind} {cases} END, j.name), {MAX_TARGET_CHARS})"


# `task_kinds.admission_target` of the run `r` of the job `j`, and of a new run of that job.
ADMISSION_TARGET_SQL = _admission_target("r.task_kind", "coalesce(r.own, j.definition)")
JOB_ADMISSION_TARGET_SQL = _admission_target("j.task_kind", "j.definition")
