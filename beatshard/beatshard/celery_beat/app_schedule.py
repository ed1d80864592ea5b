"""The attribute `schedule` of tocsin's schedulers, through which apps add and remove entries while beat runs."""

from __future__ import annotations

from collections.abc import Iterator, MutableMapping
from typing import Any

from celery.beat import ScheduleEntry

_KEYS = ("task", "schedule", "args", "kwargs", "options")


class AppSchedule(MutableMapping[str, Any]):
    """The app's `beat_schedule` as entries of Celery. Changes are written to the app, where beat finds them."""

    def __init__(self, app: Any) -> None:
        if app.conf.beat_schedule is None:
            app.conf.beat_schedule = {}
        self._app = app
        self._fields = app.conf.beat_schedule

    def __getitem__(self, name: str) -> Any:
        return _StoredEntry(name, self._fields[name], self._app)

    def __setitem__(self, name: str, entry: Any) -> None:
        self._fields[name] = {key: getattr(entry, key) for key in _KEYS}

    def __delitem__(self, name: str) -> None:
        del self._fields[name]

    def __iter__(self) -> Iterator[str]:
        return iter(list(self._fields))

    def __len__(self) -> int:
        return len(self._fields)


class _StoredEntry(ScheduleEntry):  # type: ignore[misc]
    """Entry whose changes are written to its fields in `beat_schedule`."""

    __slots__ = ("_fields",)  # not in `vars(entry)`, which Celery takes for the entry's fields

    def __init__(self, name: str, fields: dict[str, Any], app: Any) -> None:
        super().__init__(name=name, app=app, **{key: fields[key] for key in _KEYS if key in fields})
        self._fields = fields

    def __setattr__(self, name: str, value: Any) -> None:
        super().__setattr__(name, value)
        if name in _KEYS and hasattr(self, "_fields"):
            self._fields[name] = value

    def update(self, other: Any) -> None:
        """Take task, schedule, arguments and options from another entry."""
        for key in _KEYS:
            setattr(self, key, getattr(other, key))
