"""A run whose message Redis has given to a dead worker is published again within a lease."""

from __future__ import annotations

import pytest
from redis import Redis

from tests.support.patience import PATIENCE
from tests.support.platform import Platform
from tocsin.config.queues import queue_name
from tocsin.model.tasks.task_kinds import TASK_KINDS

# A queued run of each kind. The node reads only its kind and its pool, which is named after the kind.
_RUN = """
INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, attempt, job_version, tier, task_kind, own)
SELECT partition_id, job_id, at, 'scheduled', 'manual', 0, 1, tier, %(kind)s, jsonb_build_object('pool', %(kind)s::text)
FROM jobs, (SELECT clock_timestamp() AS at) clock RETURNING partition_id, job_id, scheduled_at
"""
_TRIGGER = """
INSERT INTO triggers (partition_id, job_id, scheduled_at, fire_at, kind, job_version) VALUES (%s, %s, %s, now(), 'run', 1)
"""


@pytest.mark.slow
def test_lost_message_of_each_kind_is_published_again(database_url: str, redis_url: str) -> None:
    with (
        Platform(database_url, redis_url) as platform,
        Redis.from_url(redis_url, socket_timeout=PATIENCE) as redis,
    ):
        platform.node(TOCSIN_RUN_LEASE="4")
        job = platform.create("waiting", "http://127.0.0.1:1/", pool="busy")
        platform.trigger(job)
        for kind in TASK_KINDS:
            platform.database.execute(_TRIGGER, platform.database.execute(_RUN, {"kind": kind}).fetchone())
        for _ in ("lost", "published again"):
            for kind in TASK_KINDS:
                assert redis.brpop([queue_name("default", kind, kind=kind)], timeout=int(PATIENCE) - 1), kind
        assert redis.llen(queue_name("default", "busy")) == 1
