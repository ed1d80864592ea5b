"""A patch that changes the kind of schedule removes the fields of the old kind."""

from __future__ import annotations

from tocsin.model.merge import merge_job


def test_cron_fields_are_removed_with_the_expression() -> None:
    job = {
        "schedule": {"cron": "0 3 1 * 1", "gap": "skip", "fold": "both", "dayMatch": "all", "jitterSec": 5}
    }
    assert merge_job(job, {"schedule": {"every": "1h"}}) == {"schedule": {"every": "1h", "jitterSec": 5}}
