"""Retention of rows that have the same names in two teams."""

from __future__ import annotations

from uuid import uuid4

from tests.api.teams import OTHER_TEAM, TEAMS, other_team
from tests.support.api import Api
from tocsin.config.settings import Settings
from tocsin.store.schema import old_rows


def purge(api: Api, rule: str) -> None:
    cutoffs = old_rows.cutoffs(
        api.db, retention_days=30, audit_days=30, upstream=old_rows.upstream_names(api.db)
    )
    list(old_rows.purge(api.db, old_rows.RULES[rule], cutoffs))


def test_old_job_is_kept_only_for_downstream_jobs_of_its_team(api: Api, settings: Settings) -> None:
    with other_team(api, settings) as other:
        for team in (api, other):
            team.job("import", schedule={"at": "2099-01-01T00:00:00Z"})
        other.job("report", schedule="@daily", after=["import"])
    api.db.execute("DELETE FROM triggers")
    api.db.execute(
        "UPDATE jobs SET updated_at = '2020-01-01', definition = jsonb_set(definition, '{schedule,at}', %s)"
        " WHERE name = 'import'",
        ['"2020-01-01T00:00:00Z"'],
    )
    purge(api, "one_off_jobs")
    assert api.rows("SELECT namespace FROM jobs WHERE name = 'import'") == [(OTHER_TEAM,)]


def test_job_of_a_notice_is_kept_only_for_the_notice_of_its_team(api: Api) -> None:
    api.db.execute(
        "INSERT INTO notices VALUES (0, 'default', 'alerts', 'timeout', 'key', 1, true, false, false, now(), now())"
    )
    for team in TEAMS:
        api.db.execute(
            "INSERT INTO notice_jobs VALUES (0, %s, 'alerts', 'timeout', %s, 'job', now(), now())",
            (team, uuid4()),
        )
    purge(api, "notice_jobs")
    assert api.rows("SELECT namespace FROM notice_jobs") == [("default",)]
