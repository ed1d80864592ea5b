"""From events to messages: the rules of docs/guides/notifications.md."""

from __future__ import annotations

import asyncio
import json
import secrets
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, time, timedelta
from typing import Any
from unittest.mock import Mock
from uuid import UUID

import pytest
from msgspec.structs import replace

from tests.support.attempt import attempt, begun
from tests.support.builder import TASK
from tests.support.driven_clock import driven_clock
from tests.support.mail import MailServer
from tests.support.notified_team import Team
from tests.support.query_plans import compared_in_vain
from tests.support.run_states import set_status
from tocsin import clock
from tocsin.clock import to_micros
from tocsin.config.settings import Settings
from tocsin.diagnosis import databases
from tocsin.ids import RunKey, format_job_id, new_job_id, partition_of, run_id
from tocsin.store.concurrency.permits import home_of
from tocsin.store.shards import connect, engine_for
from tocsin_tasks.execution.outcome import (
    Outcome,
    Succeeded,
)
from tocsin_tasks.notices.runner import NoticeRunner

OTHER = {"http": {"url": "http://other.example.com/x"}}
CAUSE = "connection 127.0.0.1:1"


@pytest.fixture
def team(database_url: str) -> Iterator[Team]:
    start = datetime.combine(clock.now().date(), time(12), UTC)
    with driven_clock(database_url, start) as driven, connect(database_url) as conn:
        team = Team(conn, database_url, driven)
        yield team
        team.notifier.close()
    engine_for(database_url).dispose()


@pytest.fixture
def job(team: Team) -> UUID:
    """Provide a job that notifies the webhook `alerts`."""
    team.channel()
    return team.create("job", notify="alerts")


@pytest.mark.slow
def test_cause_is_opened_updated_and_closed(team: Team) -> None:
    team.channel()
    failing = [team.create(f"job-{n}", notify="alerts") for n in range(3)]
    other = team.create("other", notify={"to": "alerts", "on": "failure"}, task=OTHER)
    team.fail(*failing, other, team.create("silent"))
    assert team.wait(12, step=4) == [], "a cause is collected for ten seconds first"
    first = {body["cause"]: body for body in team.wait(20)}
    assert {cause: (body["action"], body["count"], body["jobs"]) for cause, body in first.items()} == {
        CAUSE: ("open", 3, ["job-2", "job-1", "job-0"]),
        "connection other.example.com": ("open", 1, ["other"]),
    }

    team.fail(*failing[:2])
    at = team.run(failing[2], "failed", "connection")
    assert team.wait(580) == [], "at most one update in ten minutes"
    (update,) = team.wait(40)
    assert (update["action"], update["count"], update["key"]) == ("update", 6, first[CAUSE]["key"])
    assert (update["error"], update["url"]) == ("it broke", f"/runs/{run_id(failing[2], at)}")

    team.succeed(*failing[:2], other)
    assert team.wait() == [], "one job still fails; the other job wants no message about its recovery"
    team.edit(failing[2], paused=True)
    (end,) = team.wait()
    assert (end["action"], end["key"], end["title"]) == ("close", update["key"], f"Closed: 3 jobs ({CAUSE})")
    assert "\nReasons: job paused (1), recovered (2)\n" in end["text"]
    assert team.wait(700, step=100) == []
    assert team.count("notices") == team.count("notice_jobs") == 0


def test_recovery_before_the_first_message_is_silent(team: Team, job: UUID) -> None:
    team.fail(job)
    team.succeed(job)
    assert team.wait() == []
    assert team.count("notices") == team.count("notice_jobs") == 0


@pytest.mark.slow
def test_flapping_job_opens_once_in_ten_minutes(team: Team, job: UUID) -> None:
    bodies = []
    for _ in range(11):
        team.fail(job)
        bodies += team.wait(60)
        team.succeed(job)
        bodies += team.wait(60)
    assert [body["action"] for body in bodies] == ["open", "close"] * 2
    assert bodies[0]["key"] == bodies[1]["key"] != bodies[2]["key"] == bodies[3]["key"]
    assert bodies[2]["run"] - bodies[1]["run"] >= timedelta(minutes=10)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "title"),
    [
        (Team.succeed, "Recovered"),
        (lambda team, job: team.edit(job, paused=True), "Closed, job paused"),
        (Team.delete, "Closed, job deleted"),
        (lambda team, job: team.edit(job, notify=None), "Closed, channel removed from notify"),
        (lambda team, _: team.db.execute("DELETE FROM dead_runs"), "Closed, run discarded"),
        (
            lambda team, _: team.db.execute("DELETE FROM runs WHERE status = 'failed'"),
            "Closed, run past retention",
        ),
    ],
)
def test_close_has_the_true_reason(
    team: Team, job: UUID, change: Callable[[Team, UUID], None], title: str
) -> None:
    team.fail(job)
    assert team.titles(60) == [f"Failed: job ({CAUSE})"]
    change(team, job)
    assert team.titles(60) == [f"{title}: job ({CAUSE})"]


@pytest.mark.slow
@pytest.mark.parametrize(("target", "runs"), [("webhook", 3), ("slack", 1)])
def test_every_key_gets_its_message_after_a_pause_of_the_channel(team: Team, target: str, runs: int) -> None:
    channel = team.channel(**{target: "http://127.0.0.1:1/"})
    a, b, c, d = (team.create(n, notify="alerts", task={"http": {"url": f"http://{n}/"}}) for n in "abcd")
    team.fail(a)
    (opened,) = team.wait(60)
    team.edit(channel, paused=True)
    team.succeed(a)
    team.fail(b, c, d)
    assert team.wait(60) == []
    team.succeed(d)
    assert team.wait(60) == []
    team.edit(channel, paused=False)
    bodies = {body["jobs"][0]: body for body in team.wait()}
    assert {name: body["action"] for name, body in bodies.items()} == {"a": "close", "b": "open", "c": "open"}
    assert bodies["a"]["key"] == opened["key"]
    assert len({body["run"] for body in bodies.values()}) == runs


def test_messages_wait_for_a_missing_channel_and_for_its_quiet_period(team: Team) -> None:
    team.fail(team.create("job", notify="alerts"))
    assert team.wait(60) == []
    team.channel(webhook="http://127.0.0.1:1/", quiet={"from": "12:00", "to": "12:03"})
    assert team.wait(100) == []
    assert team.titles(60) == [f"Failed: job ({CAUSE})"]


def test_failure_of_a_paused_job_is_reported(team: Team, job: UUID) -> None:
    team.edit(job, paused=True)
    team.fail(job)
    assert team.titles() == [f"Failed: job ({CAUSE})", f"Closed, job paused: job ({CAUSE})"]


@pytest.mark.slow
def test_failed_time_of_a_backfill_stays_open_until_it_succeeds(team: Team, job: UUID) -> None:
    team.edit(job, paused=True)
    team.run(job, "failed", "connection", origin="backfill")
    team.run(job, "succeeded", origin="backfill")
    assert team.titles() == [f"Backfill failed: job (backfill {CAUSE})"]
    team.db.execute(
        f"DELETE FROM dead_runs;{set_status('running')}, past_attempts = 1 WHERE status = 'failed'"
    )
    assert team.wait(60) == []
    team.db.execute(f"{set_status('succeeded')} WHERE status = 'running'")
    assert team.titles(60) == [f"Recovered: job (backfill {CAUSE})"]


def test_run_that_is_skipped_for_its_upstream_job_is_reported(team: Team, job: UUID) -> None:
    team.run(job, "skipped", "overlap")
    team.run(job, "skipped", "upstream")
    team.db.execute("UPDATE runs SET finished_at = now()")  # the product skips such a run by an update
    team.succeed(job)
    assert team.titles() == [
        "Skipped for an upstream job: job (upstream)",
        "Closed, running again: job (upstream)",
    ]


def test_run_that_a_worker_skips_is_reported_as_missed(team: Team, job: UUID) -> None:
    team.run(job, "skipped", "replaced")
    team.db.execute("UPDATE runs SET attempt = 1, finished_at = now()")
    assert team.titles() == ["Scheduled time missed: job (missed)"]


def add_breaches(team: Team, job: UUID, cause: str, count: int) -> None:
    team.db.execute(
        "INSERT INTO breaches SELECT %s, %s, now() - interval '1 hour', level, now(), %s, now(), now(), %s"
        " FROM unnest('{start,succeed}'::text[]) AS level",
        (partition_of(job), job, count, cause),
    )


def test_missed_times_count_once_and_never_recover(team: Team, job: UUID) -> None:
    error = "dropped by the catch-up policy"
    team.db.execute(
        "INSERT INTO gaps (partition_id, job_id, first_at, last_at, count, at_least, job_version, reason) VALUES"
        " (%(partition)s, %(job)s, now() - interval '2 hours', now() - interval '1 hour', 5, false, 1, NULL),"
        " (%(partition)s, %(job)s, now() - interval '9 hours', now() - interval '8 hours', 7, false, 1, 'excluded')",
        {"partition": partition_of(job), "job": job},
    )
    assert team.wait(4, step=4) == []
    add_breaches(team, job, "missed", 5)
    team.db.execute("""UPDATE jobs SET extras = jsonb_set(extras, '{notify,to}', '["alerts", "alerts"]')""")
    team.clock.advance(timedelta(seconds=1))
    team.succeed(job)
    opened, closed = team.wait()
    assert (opened["title"], opened["count"], opened["error"]) == (
        "Scheduled time missed, service level missed: job (missed)", 5, error
    )  # fmt: skip
    assert closed["title"] == "Closed, running again: job (missed)"
    assert "Times that did not run need a backfill." in closed["text"]


def test_breach_names_the_service_level(team: Team, job: UUID) -> None:
    add_breaches(team, job, "late_worker", 1)
    team.db.execute("DELETE FROM breaches WHERE level = 'succeed'")
    (body,) = team.wait(60)
    day = team.clock.now.date()
    assert body["text"].splitlines() == [
        "Service level missed: job (late_worker)",
        f"job, scheduled for {day} 11:00:00 UTC: did not start by {day} 12:00:00 UTC",
        f"/jobs/{format_job_id(job)}",
    ]


def is_undelivered(team: Team) -> bool:
    return any(databases.notices(databases.Part(team.db, team.loop.shard, team.settings)))  # type: ignore[arg-type]


def test_redrive_delivers_the_message_that_failed(team: Team, job: UUID) -> None:
    team.fail(job)
    team.delivery_status = "failed"
    (refused,) = team.wait()
    assert is_undelivered(team)
    team.delivery_status = "succeeded"
    team.db.execute("UPDATE runs SET status = 'scheduled', finished_at = NULL WHERE is_notification")
    assert team.wait(60) == [refused]
    assert not is_undelivered(team)


@pytest.mark.slow
@pytest.mark.parametrize("is_tested", [True, False])
def test_refused_close_is_sent_again_after_a_test_or_an_hour(team: Team, is_tested: bool) -> None:
    channel, job = team.channel(), team.create("job", notify="alerts")
    team.fail(job)
    team.delivery_status = "failed"
    (opened,) = team.wait(60)
    team.succeed(job)
    (refused,) = team.wait(800, step=100)
    assert (refused["action"], refused["key"]) == ("close", opened["key"]), "the `open` may have arrived"
    team.delivery_status = "succeeded"
    assert team.wait(3000, step=500) == []
    if is_tested:
        team.succeed(channel)
    (again,) = team.wait(60) if is_tested else team.wait(1000, step=200)
    assert again["text"] == refused["text"]
    assert not is_undelivered(team)


def execute_last_run(team: Team, channel: UUID, task: dict[str, Any], server: MailServer) -> Outcome:
    """Make an attempt of the channel's last run with the worker's runner."""
    settings = Settings(database_url=team.url, smtp_url=server.url, mail_domains="example.com")
    ((at,),) = team.db.execute("SELECT max(scheduled_at) FROM runs WHERE job_id = %s", (channel,)).fetchall()
    claimed = attempt({"notice": task})
    claimed = replace(
        claimed, job_name="alerts", lease=replace(claimed.lease, key=RunKey(channel, to_micros(at)))
    )
    return asyncio.run(NoticeRunner(settings, None).run(begun(claimed)))  # type: ignore[arg-type]


@pytest.mark.slow
def test_only_the_deferred_recipient_is_retried(team: Team) -> None:
    task = {"email": ["a@example.com", "b@example.com"]}
    channel = team.channel(**task)
    team.delivery_status = None
    team.fail(team.create("job", notify="alerts"))
    team.wait(60)
    with MailServer(refusals={"b@example.com": "451 try later"}) as server:
        for _ in range(2):
            failure = execute_last_run(team, channel, task, server).failure
            assert failure is not None
            assert failure.reason == "connection"
        server.refusals.clear()
        assert isinstance(execute_last_run(team, channel, task, server), Succeeded)
        team.db.execute("UPDATE notices SET run_at = NULL")
        execute_last_run(team, channel, task, server)  # a redrive of a message that is outdated sends no test
    assert server.recipients == ["TO:<a@example.com>", "TO:<b@example.com>"]
    assert [mail["Subject"] for mail in server.mails] == [f"Failed: job ({CAUSE})"] * 2


@pytest.mark.slow
def test_node_that_died_before_it_started_the_run(
    team: Team, job: UUID, monkeypatch: pytest.MonkeyPatch
) -> None:
    def die(_: str) -> None:
        raise KeyboardInterrupt

    team.fail(job)
    with monkeypatch.context() as patched:
        patched.setattr("tocsin.runtime.crash_points.point", die)
        with pytest.raises(KeyboardInterrupt):
            team.wait()
    assert team.count("runs WHERE task_kind = 'notice'") == 0
    assert len(team.wait()) == team.count("runs WHERE task_kind = 'notice'") == 1


@pytest.mark.slow
def test_failure_that_commits_late_is_reported(team: Team, job: UUID) -> None:
    other = team.create("other", notify="alerts", task=OTHER)
    with connect(team.url) as slow, slow.transaction():
        own, team.db = team.db, slow
        team.fail(job)
        team.db = own
        team.wait(20)
        team.fail(other)
        assert [body["jobs"] for body in team.wait()] == [["other"]]
    assert [body["jobs"] for body in team.wait()] == [["job"]]
    assert team.count("job_events") == 0


def test_events_count_once_if_a_node_dies_before_it_deletes_them(
    team: Team, job: UUID, monkeypatch: pytest.MonkeyPatch
) -> None:
    team.fail(job)
    with monkeypatch.context() as patched:
        patched.setattr("tocsin.runtime.crash_points.point", Mock(side_effect=KeyboardInterrupt))
        with pytest.raises(KeyboardInterrupt):
            team.notifier.run_round()
    team.fail(job)
    assert [body["count"] for body in team.wait(20, step=2)] == [2]


@pytest.mark.slow
def test_events_that_the_previous_release_has_read_are_not_repeated(team: Team, job: UUID) -> None:
    team.fail(job)
    team.db.execute(
        "INSERT INTO notice_cursors SELECT %s, 'default', identity, now() FROM shard_identity",
        (home_of("default"),),
    )
    team.fail(team.create("other", notify="alerts", task=OTHER))
    assert [body["jobs"] for body in team.wait()] == [["other"]]


@pytest.mark.slow
def test_long_texts_and_a_failing_team_stop_no_other_message(team: Team, job: UUID) -> None:
    long_channel = team.create("long-channel", notify=secrets.token_hex(3000))
    unreadable = team.create("unreadable", namespace="broken", notify="alerts")
    team.db.execute(
        """UPDATE jobs SET extras = jsonb_set(extras, '{notify,to}', '7') WHERE namespace = 'broken'"""
    )
    team.db.execute(
        "UPDATE jobs SET definition = jsonb_set(definition, '{task}', jsonb_build_object('celery',"
        " jsonb_build_object('name', %s::text))) WHERE name = 'job'",
        (secrets.token_hex(3000),),
    )
    team.fail(long_channel, unreadable, job)
    assert [body["jobs"] for body in team.wait(60)] == [["job"]]
    assert team.notifier.stall.item == "events of team broken in shard 0-1023"


def test_notice_of_the_previous_release_is_closed(team: Team, job: UUID) -> None:
    team.fail(job)
    (opened,) = team.wait(60)
    team.db.execute(
        "UPDATE notices SET attempted = false; UPDATE notice_jobs SET kind = NULL, error = NULL, events = NULL,"
        " late_starts = NULL, late_successes = NULL"
    )
    team.succeed(job)
    (closed,) = team.wait(60)
    assert (closed["key"], closed["action"], closed["count"]) == (opened["key"], "close", 1)


def fail_many_jobs(team: Team, *, jobs_per_host: int) -> None:
    """Store ten failed runs for each job of two hosts."""
    team.channel()
    for host, task in (("a", TASK), ("b", OTHER)):
        template = team.create(f"{host}-0", notify="alerts", task=task)
        names = [f"{host}-{n}" for n in range(1, jobs_per_host)]
        copies = {name: new_job_id("default", name, team.clock.now) for name in names}
        team.db.execute(
            "INSERT INTO jobs (partition_id, job_id, namespace, name, owner, definition, extras, task_kind, tier,"
            " timeout_us, overlap, max_running, queue_limit) SELECT k.partition_id, k.job_id, namespace, k.name,"
            " owner, definition, extras, task_kind, tier, timeout_us, overlap, max_running, queue_limit"
            " FROM jobs, unnest(%s::int2[], %s::uuid[], %s::text[]) AS k (partition_id, job_id, name)"
            " WHERE jobs.job_id = %s",
            (list(map(partition_of, copies.values())), list(copies.values()), list(copies), template),
        )
    team.db.execute(
        "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, job_version, tier, task_kind, reason,"
        " finished_at) SELECT partition_id, job_id, clock_timestamp(), 'failed', 'schedule', 1, 'default', 'http',"
        " 'timeout', clock_timestamp() FROM jobs, generate_series(1, 10) WHERE task_kind = 'http';"
        "INSERT INTO dead_runs SELECT partition_id, job_id, scheduled_at, finished_at FROM runs"
    )


def test_round_joins_each_event_once_without_statistics(team: Team) -> None:
    """A round that compares each event with each job of the team ends in the statement's timeout."""
    team.db.execute("ALTER TABLE jobs SET (autovacuum_enabled = false)")
    fail_many_jobs(team, jobs_per_host=20)
    conn, plans = team.notifier._connection(team.loop.shard), []
    conn.add_notice_handler(
        lambda notice: plans.append(json.loads(notice.message_primary.partition("plan:")[2]))
    )
    conn.execute(
        "LOAD 'auto_explain'; SET auto_explain.log_min_duration = 0; SET auto_explain.log_analyze = on;"
        " SET auto_explain.log_format = json; SET auto_explain.log_level = notice"
    )
    assert len(team.wait(40)) == 2
    assert any("records" in plan["Query Text"] for plan in plans)
    assert [plan["Query Text"] for plan in plans if compared_in_vain(plan["Plan"]) > 40] == []


@pytest.mark.gate
@pytest.mark.long
def test_ten_thousand_failures_are_one_message_for_each_cause(team: Team) -> None:
    fail_many_jobs(team, jobs_per_host=500)
    assert sorted((body["title"], body["count"], len(body["jobs"])) for body in team.wait(40)) == [
        ("Failed: 500 jobs (timeout 127.0.0.1:1)", 5000, 20),
        ("Failed: 500 jobs (timeout other.example.com)", 5000, 20),
    ]
