"""Task of a job: exactly one kind of work."""

from __future__ import annotations

from typing import Any, get_args

from pydantic import (
    SerializerFunctionWrapHandler,
    model_serializer,
    model_validator,
)
from pydantic_core import PydanticCustomError

from tocsin.model.duration import Document
from tocsin.model.tasks.celery_task import TASK_NAME, CeleryTask
from tocsin.model.tasks.command_task import CommandTask
from tocsin.model.tasks.docker_task import DockerTask
from tocsin.model.tasks.function_task import FunctionTask
from tocsin.model.tasks.http_task import HttpTask
from tocsin.model.tasks.kubernetes_task import KubernetesTask
from tocsin.model.tasks.notice_task import NoticeTask
from tocsin.model.tasks.task_model import TaskModel
from tocsin.model.tasks.workflow_task import WorkflowTask
from tocsin.schedules.values import kind_of


class Task(Document):
    """Task with exactly one key, its kind."""

    http: HttpTask | None = None
    celery: CeleryTask | None = None
    docker: DockerTask | None = None
    workflow: WorkflowTask | None = None
    notice: NoticeTask | None = None
    command: CommandTask | None = None
    function: FunctionTask | None = None
    kubernetes: KubernetesTask | None = None

    @model_validator(mode="before")
    @classmethod
    def _one_kind(cls, value: Any) -> Any:
        if isinstance(value, str) and TASK_NAME.fullmatch(value):
            return {"celery": {"name": value}}
        if (
            not isinstance(value, dict)
            or len(value) != 1
            or not value.keys() <= set(KINDS)
            or None in value.values()
        ):
            actual = ", ".join(map(str, value))[:80] if isinstance(value, dict) else kind_of(value)
            raise PydanticCustomError(
                "task_kind",
                "a task must have exactly one kind: {kinds} (found: {given})",
                {
                    "kinds": f"{', '.join(KINDS[:-1])} or {KINDS[-1]}",
                    "given": actual or "nothing",
                    "fix": "write task: {http: {url: …}}, {celery: {name: …}}, {docker: {image: …}}, "
                    "{workflow: {name: …}} or {notice: {slack: …}}",
                },
            )
        return value

    @model_serializer(mode="wrap")
    def _only_kind(self, handler: SerializerFunctionWrapHandler) -> dict[str, Any]:
        return {kind: value for kind, value in handler(self).items() if value is not None}

    @property
    def kind(self) -> str:
        return next(kind for kind in KINDS if getattr(self, kind) is not None)

    @property
    def model(self) -> TaskModel:
        """Return the fields of the task's kind."""
        model: TaskModel = getattr(self, self.kind)
        return model


KINDS = tuple(Task.model_fields)
MODELS: dict[str, type[TaskModel]] = {
    kind: get_args(field.annotation)[0] for kind, field in Task.model_fields.items()
}
