"""Base class of tocsin's own Celery apps, which ignore the variables that configure the team's app."""

from __future__ import annotations

from typing import Any

from celery import Celery


class OwnBrokerApp(Celery):  # type: ignore[misc]
    """Celery app without a result backend that connects to its configured `broker_url` only.

    Celery prefers CELERY_BROKER_URL, its read and write forms, and CELERY_RESULT_BACKEND to any setting.
    """

    backend_cls = "disabled"

    def __init__(self, name: str) -> None:
        # Django fixups belong to the team's app.
        super().__init__(name, set_as_current=False, fixups=())

    def _connection(self, _url: Any, *args: Any, **kwargs: Any) -> Any:
        return super()._connection(self.conf["broker_url"], *args, **kwargs)
