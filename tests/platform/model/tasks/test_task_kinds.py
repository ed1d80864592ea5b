"""The table of task kinds, and what derives from it."""

from __future__ import annotations

import runpy
from pathlib import Path

from tocsin.config.settings import Settings
from tocsin.model.tasks.task import KINDS
from tocsin.model.tasks.task_kinds import JOB_KINDS, slot_counts, worker_command

OPS = Path(__file__).parents[4] / "ops"


def test_table_has_every_kind_of_the_model() -> None:
    assert sorted(JOB_KINDS) == sorted(KINDS)


def test_settings_enable_kinds_with_their_slots() -> None:
    assert slot_counts(Settings(worker_slots=7)) == {"": 7}
    settings = Settings(
        worker_slots=7, docker_url="unix:///engine", docker_slots=2, workflows="shop", workflow_slots=3
    )
    assert slot_counts(settings) == {"": 7, "docker": 2, "workflow": 3, "activity": 3}


def test_worker_command_names_the_setting_of_the_kind() -> None:
    assert worker_command("http", "batch", "eu") == "tocsin worker --tier batch --pool eu"
    assert worker_command("activity", "batch", "eu").startswith("TOCSIN_WORKFLOWS=… tocsin worker")


def test_chart_has_the_current_table() -> None:
    """Red when the table changed: run `make docs`."""
    render = runpy.run_path(str(OPS / "chart_task_kinds.py"))["render"]
    assert (OPS / "helm/tocsin/task_kinds.json").read_text() == render() + "\n"
