"""The hook's own tasks, and the times of results."""

from __future__ import annotations

import tomllib
from datetime import timedelta
from uuid import uuid4

import pytest
from celery import Celery, Task, states

from tests.support.paths import ROOT
from tocsin import clock
from tocsin_tasks.celery_tasks import inquiry
from tocsin_tasks.celery_tasks.tracking import steps


def test_tasks_of_the_hook_do_not_inherit_the_base_class_of_the_app():
    class WithContext(Task):
        def __call__(self, *args, **kwargs):
            return super().__call__("context", *args, **kwargs)

    app = Celery("team", task_cls=WithContext, set_as_current=False)
    assert {isinstance(task, WithContext) for task in steps.add_tasks(app)} == {False}


@pytest.mark.parametrize("zone", ["UTC", "America/New_York", "Asia/Kathmandu"])
def test_time_of_a_result_is_read_in_the_zone_of_its_backend(tmp_path, zone):
    app, task_id = Celery(backend=f"db+sqlite:///{tmp_path}/results.db", set_as_current=False), str(uuid4())
    app.conf.timezone = zone
    before = clock.now()
    app.backend.store_result(task_id, 1, states.SUCCESS)
    ended_at = inquiry._instant(app.backend, app.backend.get_task_meta(task_id)["date_done"])
    assert before - timedelta(seconds=1) <= ended_at <= clock.now()


def test_hook_has_the_same_versions_of_celery_as_tocsin():
    """The first releases of Celery 5.3 work only with the earlier Pythons that the hook also supports."""
    track, tocsin = (
        tomllib.loads((directory / "pyproject.toml").read_text())["project"]["dependencies"]
        for directory in (ROOT / "track", ROOT)
    )
    assert {requirement.replace(">=5.3,", ">=5.3.6,") for requirement in track} <= set(tocsin)
