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

    def apply_to_context(self) -> None:
        """Let the workflows that run in this context check their calls against the listed objects."""
        methods = {name: activity.function for name, activity in self._activities.items()}
        registry.listed_objects.set(
            {name: method.__self__ for name, method in methods.items() if inspect.ismethod(method)}
        )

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
                + _advice_for_base_class(name)
            )
        return cast(
            "Activity[..., Any]", self._activities.get(name) or registry.find(registry.activities, name)
        )


def _advice_for_base_class(name: str) -> str:
    names = [
        activity.name for activity in list(registry.activities.values()) if activity.declared_name == name
    ]
    return f"; if several listed objects inherit it, call {' or '.join(names)}" if len(names) > 1 else ""


def activities_by_name(items: Iterable[object]) -> dict[str, Activity[..., Any]]:
    """Return the listed activities, and the methods of the listed objects. Raises TypeError, ValueError.

    An object also executes the methods of its base classes, except those that another object would execute too.
    """
    by_name: dict[str, Activity[..., Any]] = {}
    of_base_classes: dict[str, list[Activity[..., Any]]] = {}
    for item in items:
        activities = _activities_of(item)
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
                raise _two_objects(activity.name)
            for inherited in _in_base_classes(activity):
                of_base_classes.setdefault(inherited.name, []).append(inherited)
    for name, (first, *alternatives) in of_base_classes.items():
        if all(activity.function == first.function for activity in alternatives):
            by_name.setdefault(name, first)
        elif name in by_name and not is_method_with_activity(by_name[name].function):
            raise _two_objects(name)  # an override without the decorator has no name of its own
    return by_name


def _two_objects(name: str) -> ValueError:
    return ValueError(
        f"two objects have the activity {name}: give each object a subclass of its own, and each override @activity"
    )


def _activities_of(item: object) -> list[Activity[..., Any]]:
    """Return an activity, or those of an object, each with the method that overrides it, if any."""
    from tocsin.workflows.definitions import Activity

    if isinstance(item, Activity):
        return [item]
    by_attribute: dict[str, Activity[..., Any]] = {}
    for cls in reversed(type(item).__mro__):
        for attribute, declared in vars(cls).items():
            if isinstance(declared, Activity):
                method = getattr(item, attribute)
                is_plain = not isinstance(method, Activity)
                by_attribute[attribute] = replace(declared, function=method) if is_plain else method
    return list(by_attribute.values())


def _in_base_classes(activity: Activity[..., Any]) -> Iterator[Activity[..., Any]]:
    """Yield the method of an object under the names that it has in the object's classes."""
    from tocsin.workflows.definitions import Activity

    if inspect.ismethod(method := activity.function):
        for cls in type(method.__self__).__mro__:
            if isinstance(in_class := getattr(cls, method.__name__, None), Activity):
                yield replace(in_class, function=method)


def is_method_with_activity(function: object) -> bool:
    """Return whether a function is an object's method that its class declares as an activity."""
    from tocsin.workflows.definitions import Activity

    return inspect.ismethod(function) and isinstance(
        getattr(type(function.__self__), function.__name__, None), Activity
    )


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
