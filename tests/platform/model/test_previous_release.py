"""The previous release can read jobs stored by this release if they use no new features."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from typing import Any

import pytest

from tests.support.patience import PATIENCE
from tests.support.previous import unpack
from tocsin.model.defaults import completed, stored
from tocsin.model.job import JobDocument

HTTP = {"http": {"url": "https://example.org/", "json": {"none": None, "no": False, "zero": 0, "empty": []}}}
TASKS: list[Any] = [
    HTTP,
    {"celery": {"name": "billing.close_day"}},
    {"docker": {"image": "busybox:1", "volumes": [{"name": "data", "path": "/data"}]}},
]
# The script reads jobs as the previous release's API, nodes and workers do.
READ = """
import json, sys
from tocsin.model.job import JobDocument, RetryPolicy
from tocsin.model.tasks.task import Task
for document in json.load(sys.stdin):
    Task.model_validate(document["task"])
    RetryPolicy.model_validate(document["retryPolicy"])
    JobDocument.model_validate(document)
"""


def documents() -> list[JobDocument]:
    return [
        JobDocument.model_validate({"name": "a", "schedule": "0 2 * * *", "task": task, "labels": {"a": ""}})
        for task in TASKS
    ]


@pytest.mark.slow
def test_previous_release_reads_jobs_stored_by_this_release() -> None:
    done = subprocess.run(
        [sys.executable, "-c", READ],
        env={**os.environ, **unpack()},
        input=json.dumps([stored(document) for document in documents()]),
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )
    assert done.returncode == 0, (
        f"{done.stderr}\na new field's default is one that says nothing: null, false, 0 or empty"
    )


def test_omitted_defaults_are_restored_on_reading() -> None:
    for document in documents():
        short = stored(document)
        assert "paused" not in short
        assert completed(short) == document.document()
        assert list(completed(short)) == list(document.document())
    assert stored(documents()[0])["task"]["http"]["json"] == HTTP["http"]["json"], (
        "what teams write stays whole"
    )


def test_stored_workflow_job_equals_its_document() -> None:
    """Otherwise each apply of an unchanged file would be an edit."""
    job = JobDocument.model_validate({"name": "pay", "task": {"workflow": {"name": "shop.pay", "args": [1]}}})
    assert completed(stored(job)) == job.document()
