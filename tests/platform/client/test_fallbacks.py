"""Batches that the server refuses, completely or in part."""

from __future__ import annotations

import pickle
from collections.abc import Iterator

import pytest

from tests.cli.api_stub import ApiStub
from tocsin.client import Client, UnreachableError, WorkflowFailedError

TIMES = dict.fromkeys(("createdAt", "updatedAt"), "2026-03-28T22:30:00Z")
JOB = {"jobId": "job_1", "name": "a", "owner": "o", "version": 1, "paused": False, "task": {}, **TIMES}


@pytest.fixture
def api() -> Iterator[ApiStub]:
    with ApiStub() as api:
        yield api


@pytest.fixture
def client(api: ApiStub) -> Iterator[Client]:
    with Client(api.url) as client:
        yield client


def test_jobs_of_an_invalid_batch_are_created_one_by_one(api: ApiStub, client: Client) -> None:
    api.answer("POST", "/jobs/bulk", 422, {"code": "validation"})
    api.answer("POST", "/jobs", 409, {"code": "name_taken"})
    api.answer("POST", "/jobs", 201, JOB)
    refused, job = client.create_jobs([{"name": "b"}, {"name": "a"}])
    assert (refused.code, job.name) == ("name_taken", "a")


def test_a_batch_with_an_unavailable_shard_is_repeated_with_its_key(api: ApiStub, client: Client) -> None:
    created = {"status": 201, "body": JOB}
    unavailable = {"status": 503, "body": {"code": "shard_unavailable"}}
    api.answer("POST", "/jobs/bulk", 200, {"items": [created, unavailable]})
    api.answer("POST", "/jobs/bulk", 200, {"items": [created, created]})
    assert [job.name for job in client.create_jobs([{"name": "a"}, {"name": "b"}])] == ["a", "a"]
    first, second = api.sent("POST")
    assert first == second


def test_nothing_is_sent_if_a_late_item_cannot_be_encoded(api: ApiStub, client: Client) -> None:
    for value in ("\ud800", object()):
        with pytest.raises(ValueError, match="item 250 is not valid JSON"):
            client.create_jobs([*[{"name": "a"}] * 250, {"name": value}])
    for start in ({"args": []}, {"workflow": "shop.pay", "args": "abc"}):
        with pytest.raises(TypeError, match="start 1 is not valid"):
            client.start_workflows([{"workflow": "shop.pay"}, start])
    assert api.requests == []


def test_errors_survive_pickling(api: ApiStub, client: Client) -> None:
    api.answer("POST", "/jobs/bulk", 403, {"code": "forbidden"})
    (refused,) = client.create_jobs([{"name": "a"}])
    failed = WorkflowFailedError("w", "failed", "raised", "no stock", "Traceback")
    for error in (refused, failed, UnreachableError("down", code="timeout", request="GET /")):
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))
