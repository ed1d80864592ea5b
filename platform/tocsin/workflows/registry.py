"""Workflows and activities of this process by name. Unlike `definitions`, it is cheap to import."""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import ContextVar
from difflib import get_close_matches
from types import MappingProxyType
from typing import Any

from tocsin.workflows.errors import OutsideError

activities: dict[str, Any] = {}  # `definitions.Activity`
workflows: dict[str, Any] = {}  # `definitions.Workflow`
made_by_workflows: set[str] = set()  # names of the definitions inside workflows
# Objects of the worker whose code runs, by the names of their activities.
listed_objects: ContextVar[Mapping[str, object]] = ContextVar("tocsin_objects", default=MappingProxyType({}))


def find(registry: dict[str, Any], name: str) -> Any:
    """Return the workflow or activity of this name. Raises OutsideError if it does not exist."""
    if name not in registry:
        kind_name, other_registry = (
            ("workflow", activities) if registry is workflows else ("activity", workflows)
        )
        if name in other_registry:
            raise OutsideError(
                f"{name} is not a {kind_name}: it is defined with "
                f"@{'activity' if registry is workflows else 'workflow'}"
            )
        fix = "add its module to TOCSIN_WORKFLOWS, or choose the pool of the workers that have it"
        if similar := get_close_matches(name, registry, n=1, cutoff=0.9):
            fix += f"; did you mean {similar[0]}?"
        raise OutsideError(f"{kind_name} {name} is unknown in this process: {fix}")
    return registry[name]
