"""Workflows and activities that one worker executes, among those that its process has defined.

Beat's sender has a catalog too, so `definitions` and its dependencies are imported only for a list.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

from tocsin.model.release import BUILT_IN
from tocsin.workflows import registry
from tocsin.workflows.errors import OutsideError

if TYPE_CHECKING:
    from tocsin.workflows.definitions import Activity, Workflow


class Catalog:
    """The listed workflows and activities, or all of the process if nothing is listed. Raises TypeError, ValueError.

    A list always includes tocsin's own definitions, and those that workflows make while they run.
    """

    def __init__(
        self, workflows: Iterable[Workflow[..., Any]] = (), activities: Iterable[object] = ()
    ) -> None:
        self._workflows = set(map(_name_of_workflow, workflows))
        self._activities = activities_by_name(activities)
        self.is_listed = bool(self._workflows or self._activities)
        self.has_only_activities = self.is_listed and not self._workflows

    def _is_implied(self, name: str) -> bool:
        return not self.is_listed or name.startswith(BUILT_IN) or name in registry.made_by_workflows

    def has_workflow(self, name: str) -> bool:
        """Return whether the worker executes this workflow."""
        return name in registry.workflows and (name in self._workflows or self._is_implied(name))

    def has_activity(self, name: str) -> bool:
        """Return whether the worker executes this activity."""
        defined = registry.activities.get(name)
        return name in self._activities or bool(
            defined and self._is_implied(name) and not defined.needs_object
        )

    def workflow(self, name: str) -> Workflow[..., Any]:
        """Return a workflow. Raises OutsideError."""
        if self.is_listed and not self.has_workflow(name):
            raise OutsideError(
                f"workflow {name} is unknown to this worker: add it to workflows=[…], or choose another pool"
            )
        return cast("Workflow[..., Any]", registry.find(registry.workflows, name))

    def activity(self, name: str) -> Activity[..., Any]:
        """Return an activity, with its object if it is a method. Raises OutsideError."""
        if not self.has_activity(name) and (self.is_listed or name in registry.activities):
            raise OutsideError(
                f"activity {name} is unknown to this worker: add it or its object to activities=[…]"
            )
        return cast(
            "Activity[..., Any]", self._activities.get(name) or registry.find(registry.activities, name)
        )


def activities_by_name(items: Iterable[object]) -> dict[str, Activity[..., Any]]:
    """Return the listed activities, and the methods of the listed objects. Raises TypeError, ValueError."""
    by_name: dict[str, Activity[..., Any]] = {}
    for item in items:
        activities = list(_activities_of(item))
        if not activities or any(activity.needs_object for activity in activities):
            needs_object = activities or inspect.isclass(item)
            fix = (
                "pass an object of the class"
                if needs_object
                else "decorate it, or its methods, with @activity"
            )
            raise TypeError(f"{_label(item)} is not valid in activities=[…]: {fix}")
        for activity in activities:
            if by_name.setdefault(activity.name, activity).function != activity.function:
                raise ValueError(f"two objects have the activity {activity.name}: pass only one of them")
    return by_name


def _activities_of(owner: object) -> Iterator[Activity[..., Any]]:
    """Yield an activity, or those of an object's classes, each with the method that overrides it, if any."""
    from tocsin.workflows.definitions import Activity

    if isinstance(owner, Activity):
        yield owner
    for cls in type(owner).__mro__:
        for attribute, declared in vars(cls).items():
            if isinstance(declared, Activity):
                method = getattr(owner, attribute)
                yield replace(declared, function=method.function if isinstance(method, Activity) else method)


def _name_of_workflow(item: object) -> str:
    from tocsin.workflows.definitions import Workflow

    if not isinstance(item, Workflow):
        raise TypeError(f"{_label(item)} is not valid in workflows=[…]: pass a function with @workflow")
    return item.name


def _label(item: object) -> str:
    from tocsin.workflows.definitions import Activity, Workflow

    return (
        item.name if isinstance(item, Activity | Workflow) else getattr(item, "__qualname__", f"{item!r:.80}")
    )
