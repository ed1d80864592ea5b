"""Edits that are made as a set store the same rows as single ones."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.api import TASK, Api
from tocsin.store import job_set_edits

NIGHTLY = {"schedule": "30 2 1 1 *"}
LEVEL = {**NIGHTLY, "serviceLevel": {"startWithin": "5m"}}
# Name: fields before, fields after, whether the edit is plain.
EDITS: dict[str, tuple[dict[str, Any], dict[str, Any], bool]] = {
    "manual": ({}, {"description": "new", "labels": {"a": "b"}, "tier": "batch", "timeout": "5s"}, True),
    "body": (NIGHTLY, {**NIGHTLY, "task": {"http": {**TASK["http"], "json": {"z": 1.0, "a": 2}}}}, True),
    "overlap": (NIGHTLY, {**NIGHTLY, "concurrency": {"overlap": "skip"}, "pool": "eu"}, True),
    "time": (NIGHTLY, {"schedule": {"cron": "0 3 2 1 *", "timeZone": "Asia/Tokyo"}}, True),
    "catch-up": (NIGHTLY, {**NIGHTLY, "catchUp": {"window": "5m"}}, True),
    "extras": (LEVEL, {**NIGHTLY, "notify": "ops"}, True),
    "due": (NIGHTLY, {"schedule": "0 3 2 1 *"}, False),
    "same": (NIGHTLY, NIGHTLY, False),
    "pause": (NIGHTLY, {**NIGHTLY, "paused": True}, False),
    "level": (NIGHTLY, LEVEL, False),
    "after": (NIGHTLY, {**NIGHTLY, "after": "manual"}, False),
    "scheduled": ({}, NIGHTLY, False),
    "unscheduled": (NIGHTLY, {}, False),
}
_ROWS = """
SELECT name, json_body::text, to_jsonb(j) - '{job_id,created_at,updated_at}'::text[], updated_at > created_at,
       to_jsonb(t) - 'job_id', (SELECT spec FROM specs WHERE spec_id = j.spec_id),
       (SELECT count(*) FROM gaps WHERE job_id = j.job_id), (SELECT count(*) FROM checks WHERE job_id = j.job_id)
FROM jobs j LEFT JOIN triggers t USING (job_id) ORDER BY name
"""


def test_set_equals_single_edits(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    def apply(column: int, version: int | None) -> Any:
        items = [
            {"job": {"name": name, "task": TASK, **edit[column]}, "version": version}
            for name, edit in EDITS.items()
        ]
        response = api.http.post("/jobs/apply", json={"jobs": items})
        assert response.status_code == 200, response.text
        return response.json()

    def outcome() -> Any:
        api.db.execute("TRUNCATE jobs, triggers, specs, gaps, checks, upstream_uses")
        apply(0, None)
        api.db.execute("""UPDATE jobs SET extras = extras || '{"newer": 1}' WHERE name = 'extras'""")
        due = "UPDATE triggers t SET scheduled_at = '2026-01-01 02:30Z' FROM jobs j WHERE j.job_id = t.job_id AND name = 'due'"
        api.db.execute(due)
        return apply(1, 1), api.db.execute(_ROWS).fetchall()

    edit_plain, edited = job_set_edits.edit_plain, set()
    monkeypatch.setattr(job_set_edits, "edit_plain", lambda *args: edited.update(edit_plain(*args)) or edited)
    as_set = outcome()
    names = {name for (name,) in api.rows("SELECT name FROM jobs WHERE job_id = ANY(%s)", list(edited))}
    assert names == {name for name, (_, _, is_plain) in EDITS.items() if is_plain}
    monkeypatch.setattr(job_set_edits, "edit_plain", lambda *_: set())
    assert outcome() == as_set
