"""A tracked Celery job remembers whether it sets the default number of attempts."""

from __future__ import annotations

import pytest

from tocsin.model.celery_attempts import sets_attempts
from tocsin.model.merge import merge_job
from tocsin.model.problems import parse_job
from tocsin_cli.files.plan import patch_to
from tocsin_cli.views.jobs import job_file, short_file

TRACKED = {"name": "close", "task": {"celery": {"name": "billing.close", "completion": "callback"}}}
POLICIES = [({}, False), ({"initial": "1s"}, False), ({"maxAttempts": 3}, True), ({"max_attempts": 5}, True)]


def is_set(document) -> bool:
    policy = parse_job(document).retry_policy
    return sets_attempts(policy.max_attempts, policy.retry_on)


@pytest.mark.parametrize(("policy", "expected"), POLICIES)
def test_responses_and_files_keep_the_choice(policy, expected):
    job = parse_job(TRACKED | {"retryPolicy": policy})
    assert {is_set(form) for form in (job.document(), job_file(job.document()), short_file(job))} == {
        expected
    }


@pytest.mark.parametrize(("before", "_"), POLICIES)
@pytest.mark.parametrize(("policy", "expected"), POLICIES)
def test_patches_follow_the_choice(before, _, policy, expected):
    stored, wanted = (parse_job(TRACKED | {"retryPolicy": fields}).document() for fields in (before, policy))
    assert is_set(merge_job(stored, patch_to(stored, wanted))) == expected
    assert is_set(merge_job(stored, {"retryPolicy": {"maxAttempts": 3}}))
    assert not is_set(merge_job(stored, {"retryPolicy": {"maxAttempts": None}}))


def test_other_jobs_are_unchanged():
    for job in (
        {"name": "close", "task": "billing.close", "retryPolicy": {"maxAttempts": 3}},
        TRACKED | {"retryPolicy": {"maxAttempts": 3, "noRetryOn": ["reported"]}},
    ):
        assert parse_job(job).retry_policy.retry_on == ()
