"""Task kind `workflow`: a durable workflow in your own code; see docs/workflows.md."""

from __future__ import annotations

from pydantic import Field, JsonValue

from tocsin.model.duration import Document
from tocsin.model.workflow_limits import Limit


class WorkflowTask(Document):
    """Workflow, by name, with its arguments. The run lasts as long as the workflow."""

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
    limits: tuple[Limit, ...] = Field(
        (),
        max_length=2,
        description="Options of the job that apply to the workflow. By default those that the job sets.",
    )
