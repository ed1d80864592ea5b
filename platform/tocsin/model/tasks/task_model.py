"""Base class of the models of tasks: the questions that shared code asks instead of naming kinds."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, ClassVar, NamedTuple

from tocsin.errors import Problem
from tocsin.model.duration import Document

Fields = Mapping[str, Any]  # canonical JSON of a job or a task


class Example(NamedTuple):
    """Task that the console's editor offers for a new job."""

    position: int  # among the tabs of the editor
    label: str
    fields: dict[str, Any]


class Submission(NamedTuple):
    """Circumstances in which a job is written."""

    settings: Any  # `Settings` of the API, which tocsin-client does not contain
    namespace: str
    owner: str
    pool: str


class TaskModel(Document):
    """Fields of one kind of task. A kind overrides only the methods whose defaults do not fit."""

    example: ClassVar[Example | None] = None

    def refusals(self, submission: Submission) -> list[Problem]:
        """Return why the API refuses this valid task, such as the operator's policy. Stored jobs are not checked."""
        return []

    def upstream_jobs(self) -> set[str]:
        """Return the names of the jobs whose outputs the task uses."""
        return set()

    def needs_previous_time(self) -> bool:
        """Return whether the job is invalid without a schedule that repeats."""
        return False

    @classmethod
    def warnings(cls, job: Fields, task: Fields) -> Iterable[Problem]:
        """Return the warnings about fields that have no effect with this kind."""
        return ()

    @classmethod
    def unchecked_fields(cls, task: Fields) -> Fields:
        """Return the parts of the task whose template variables the model does not validate."""
        return task
