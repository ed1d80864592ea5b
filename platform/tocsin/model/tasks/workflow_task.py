"""Task kind `workflow`: a durable workflow in your own code; see docs/guides/workflows.md."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated

from pydantic import AfterValidator, Field, JsonValue
from pydantic_core import PydanticCustomError

from tocsin.errors import Problem
from tocsin.model.tasks.task_advice import no_effect, unreplaced_secrets
from tocsin.model.tasks.task_model import Example, Fields, TaskModel
from tocsin.model.workflow_limits import Limit, unused_values

MAX_CONTEXT_ENTRIES = 32
MAX_CONTEXT_NAME = 63
MAX_CONTEXT_VALUE = 1024
CONTEXT = (
    "Texts that the workflow, its activities and its children can read, such as a tenant or `traceparent`. "
    f"Names have at most {MAX_CONTEXT_NAME} characters and values {MAX_CONTEXT_VALUE}; they are not encrypted."
)


def _check_sizes(context: dict[str, str]) -> dict[str, str]:
    for name, value in context.items():
        if not 0 < len(name) <= MAX_CONTEXT_NAME or len(value) > MAX_CONTEXT_VALUE:
            fix = f"use names of 1 to {MAX_CONTEXT_NAME} and values of at most {MAX_CONTEXT_VALUE} characters"
            raise PydanticCustomError(
                "context_size",
                "the entry {name} of the context is too long or has an empty name",
                {"name": repr(name[:MAX_CONTEXT_NAME]), "fix": fix},
            )
    return context


Context = Annotated[dict[str, str], Field(max_length=MAX_CONTEXT_ENTRIES), AfterValidator(_check_sizes)]


class WorkflowTask(TaskModel):
    """Workflow, by name, with its arguments. The run lasts as long as the workflow."""

    example = Example(6, "Workflow", {"name": "reports.build", "args": []})

    name: str = Field(
        description="`module.function`, from a module in TOCSIN_WORKFLOWS of the workers.",
        examples=["shop.orders.pay"],
        min_length=1,
        max_length=255,
    )
    args: tuple[JsonValue, ...] = Field((), max_length=1000, description="Positional arguments.")
    kwargs: dict[str, JsonValue] = Field(
        default_factory=dict, max_length=1000, description="Named arguments."
    )
    context: Context = Field(default_factory=dict, description=CONTEXT)
    limits: tuple[Limit, ...] = Field(
        (),
        max_length=2,
        description="Options of the job that apply to the workflow. By default those that the job sets.",
    )

    @classmethod
    def warnings(cls, job: Fields, task: Fields) -> Iterator[Problem]:
        for limit in unused_values(job):
            path = "timeoutSec" if limit == "timeout" else "retryPolicy/maxAttempts"
            yield no_effect(
                path, "on the workflow as a whole", f"add {limit} to task.workflow.limits, or remove it"
            )
        yield from unreplaced_secrets(
            task, "#/task/workflow", "let an activity read the secret where it runs"
        )
