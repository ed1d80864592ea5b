"""From failures to messages: grouping, updates, recovery, quiet periods, and a channel that does not answer.

The test plays the worker, and moves the stored times instead of waiting.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any
from uuid import UUID

import pytest

from beatshard.loop.notifier import Notifier
from beatshard.loop.shard_loop import ShardLoop
from store.builder import TASK, Bench
from tocsin.config.settings import Settings
from tocsin.ids import PARTITIONS, new_job_id, partition_of
from tocsin.model.job import JobDocument
from tocsin.model.notice import message
from tocsin.store import jobs
from tocsin.store.jobs import JobRef, edits
from tocsin.store.notices import records
from tocsin.store.shards import connect, engine_for

OTHER = {"http": {"url": "http://other.example.com/x"}}


@dataclass
class FakeLoop:
    """Loop that owns every partition, which is all the notifier needs."""

    shard: Any
    epochs: dict[int, int] = field(default_factory=dict)
    down: bool = False

    def owns(self, partition: int) -> bool:
        return partition in self.epochs


class Team:
    """Team with a notifier; the test acts as its worker."""

    def __init__(self, bench: Bench, url: str) -> None:
        self.bench, self.url, self.db = bench, url, bench.conn
        settings = Settings(database_url=url)
        self.loop = FakeLoop(settings.shards.shards[0], bench.take(*range(PARTITIONS)))
        loops: list[ShardLoop] = [self.loop]  # type: ignore[list-item]
        self.notifier = Notifier(loops, settings)

    def create(self, name: str, **document: Any) -> UUID:
        fields = {"schedule": "@hourly", "task": TASK, **document}
        with engine_for(self.url).begin() as conn:
            return jobs.create(conn, JobDocument.model_validate({"name": name, **fields}), "default").job_id

    def channel(self, name: str = "alerts", **notice: Any) -> UUID:
        return self.create(name, schedule=None, task={"notice": {"webhook": "http://127.0.0.1:1/", **notice}})

    def begin(self) -> None:
        """Let the notifier store its cursor, so that earlier events are ignored."""
        self.notifier.run_round()

    def fail(self, *failed: UUID, reason: str = "connection") -> None:
        """Fail the newest run of these jobs permanently, long enough ago for the notifier to read it."""
        self.db.execute("UPDATE notice_cursors SET read_to = clock_timestamp() - interval '5 seconds'")
        for job in failed:
            self._run(job, "failed", reason)
        self.db.execute(
            "INSERT INTO dead_runs SELECT partition_id, job_id, scheduled_at, finished_at FROM runs"
            " WHERE status = 'failed' AND task_kind = 'http' ON CONFLICT DO NOTHING"
        )

    def succeed(self, *succeeded: UUID) -> None:
        for job in succeeded:
            self._run(job, "succeeded", None)
        self.db.execute("UPDATE notice_jobs SET look_at = now() WHERE look_at < 'infinity'")

    def _run(self, job: UUID, status: str, reason: str | None) -> None:
        self.db.execute(
            "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, job_version, tier, task_kind, reason,"
            " finished_at) SELECT %s, %s, at, %s, 'schedule', 1, 'default', 'http', %s, at"
            " FROM (SELECT clock_timestamp() - interval '5 seconds') AS now (at)",
            (partition_of(job), job, status, reason),
        )

    def pass_time(self, seconds: float) -> None:
        """Move all stored times back by this duration."""
        columns = ("opened_at", "changed_at", "ended_at", "closed_at", "sent_at", "read_at", "next_at")
        back = timedelta(seconds=seconds)
        changes = ", ".join(f"{name} = {name} - %(back)s" for name in columns)
        self.db.execute(f"UPDATE notices SET {changes}", {"back": back})

    def round(self) -> list[dict[str, Any]]:
        """Run rounds until nothing is due; return the messages that a worker delivered meanwhile."""
        messages: list[dict[str, Any]] = []
        for _ in range(10):
            self.notifier.run_round()
            started = self._count("runs WHERE task_kind = 'notice' AND status = 'scheduled'")
            messages += self._deliver("succeeded")
            self.db.execute("UPDATE notices SET next_at = now() WHERE run_at IS NOT NULL")
            if not started and not self._count("notices WHERE next_at <= now()"):
                break
        return messages

    def _deliver(self, status: str) -> list[dict[str, Any]]:
        """Play the worker for all started runs of channels."""
        messages = []
        runs = self.db.execute(
            "SELECT r.job_id, j.name, r.scheduled_at FROM runs r JOIN jobs j USING (partition_id, job_id)"
            " WHERE r.task_kind = 'notice' AND r.status = 'scheduled'"
        ).fetchall()
        for job, name, at in runs:
            if (body := message(records.present(self.db, "default", name, at))) is not None:
                messages.append(body)
            self.db.execute(
                "UPDATE runs SET status = %s WHERE job_id = %s AND scheduled_at = %s", (status, job, at)
            )
        return messages

    def _count(self, what: str) -> int:
        return self.db.execute(f"SELECT count(*) FROM {what}").fetchone()[0]  # type: ignore[index, no-any-return]


@pytest.fixture
def team(database_url: str) -> Iterator[Team]:
    with connect(database_url) as conn:
        team = Team(Bench(conn), database_url)
        yield team
        team.notifier.close()
    engine_for(database_url).dispose()


def test_one_message_for_each_cause_with_updates_and_an_end(team: Team) -> None:
    team.channel()
    failing = [team.create(f"job-{n}", notify="alerts") for n in range(3)]
    other = team.create("other", notify={"to": "alerts", "on": ["failure"]}, task=OTHER)
    silent = team.create("silent")
    team.begin()
    asleep = team.create("asleep", notify="alerts", paused=True)
    team.fail(*failing, other, silent, asleep)
    assert team.round() == [], "a cause is collected for ten seconds first"
    team.pass_time(10)
    first = team.round()
    assert {body["cause"]: (body["action"], body["count"], sorted(body["jobs"])) for body in first} == {
        "connection 127.0.0.1:1": ("open", 3, ["job-0", "job-1", "job-2"]),
        "connection other.example.com": ("open", 1, ["other"]),
    }
    keys = {body["cause"]: body["key"] for body in first}

    team.fail(*failing)
    assert team.round() == []
    team.pass_time(300)
    assert team.round() == [], "at most one update in ten minutes"
    team.pass_time(300)
    (update,) = team.round()
    assert (update["action"], update["count"], update["key"]) == ("update", 6, keys[update["cause"]])

    team.succeed(*failing[:2], other)
    assert team.round() == [], "one job still fails; the other job wants no message about its recovery"
    with engine_for(team.url).begin() as conn:
        ref = JobRef(partition=partition_of(failing[2]), namespace="default", job_id=failing[2])
        edits.set_paused(conn, ref, True)
    team.succeed()
    (end,) = team.round()
    assert (end["action"], end["key"], len(end["jobs"])) == ("close", update["key"], 3)
    assert team.round() == []

    # A recurring cause is reported as new, and only after ten minutes.
    team.fail(failing[0])
    assert team.round() == []
    team.pass_time(600)
    (again,) = team.round()
    assert (again["action"], again["count"], again["jobs"]) == ("open", 1, ["job-0"])
    assert again["key"] != end["key"]


def test_a_recovery_before_the_first_message_is_silent(team: Team) -> None:
    team.channel()
    job = team.create("flaky", notify="alerts")
    team.begin()
    team.fail(job)
    assert team.round() == []
    team.succeed(job)
    assert team.round() == []
    assert team._count("notices") == team._count("notice_jobs") == 0


def test_a_channel_that_takes_no_messages_gets_one_afterwards(team: Team) -> None:
    """In its quiet period, while it is paused, and before it exists."""
    broken, mended = (
        team.create(name, notify="alerts", task=task) for name, task in (("a", TASK), ("b", OTHER))
    )
    team.begin()
    team.fail(broken, mended)
    team.round()
    team.pass_time(10)
    assert team.round() == []
    now = team.bench.now()
    channel = team.channel(
        quiet={"from": "00:00", "to": "23:59"} if now.hour < 23 else {"from": "12:00", "to": "11:59"}
    )
    team.pass_time(30)
    assert team.round() == []
    team.succeed(mended)
    team.fail(broken)
    team.pass_time(30)
    assert team.round() == []
    team.db.execute(
        "UPDATE jobs SET definition = definition #- '{task,notice,quiet}', paused = true WHERE job_id = %s",
        (channel,),
    )
    team.pass_time(30)
    assert team.round() == []
    team.db.execute("UPDATE jobs SET paused = false WHERE job_id = %s", (channel,))
    team.pass_time(30)
    (body,) = team.round()
    assert (body["action"], body["jobs"], body["count"]) == ("open", ["a"], 3)
    assert body["text"].endswith("\nRecovered meanwhile: 1")
    team.succeed(broken)
    (end,) = team.round()
    assert (end["action"], end["key"]) == ("close", body["key"])


def test_a_message_that_fails_is_remembered_and_the_next_event_tries_again(team: Team) -> None:
    team.channel()
    job = team.create("job", notify="alerts")
    team.begin()
    team.fail(job)
    team.round()
    team.pass_time(10)
    team.notifier.run_round()
    assert len(team._deliver("failed")) == 1
    team.db.execute("UPDATE notices SET next_at = now()")
    assert team.round() == []
    assert team._count("notices WHERE failed_at IS NOT NULL AND NOT opened") == 1
    team.fail(job)
    assert team.round() == []
    team.pass_time(10)
    (body,) = team.round()
    assert (body["action"], body["count"]) == ("open", 2)
    assert team._count("notices WHERE failed_at IS NOT NULL") == 0


def test_a_node_that_died_before_it_started_the_run(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    team.channel()
    job = team.create("job", notify="alerts")
    team.begin()
    team.fail(job)
    team.round()
    team.pass_time(10)

    def die(_: str) -> None:
        raise KeyboardInterrupt

    with monkeypatch.context() as patched:
        patched.setattr("tocsin.crash_points.point", die)
        with pytest.raises(KeyboardInterrupt):
            team.notifier.run_round()
    assert team._count("runs WHERE task_kind = 'notice'") == 0
    team.pass_time(10)
    assert len(team.round()) == 1
    assert team._count("runs WHERE task_kind = 'notice'") == 1


def test_ten_thousand_failures_are_one_message(team: Team) -> None:
    """Of a thousand jobs with two causes, read in one round."""
    team.channel()
    for host in ("a", "b"):
        template = team.create(
            f"{host}-0", notify="alerts", task={"http": {"url": f"http://{host}.example.com/"}}
        )
        copies = [
            (name, new_job_id("default", name, team.bench.now()))
            for name in (f"{host}-{n}" for n in range(1, 500))
        ]
        team.db.execute(
            "INSERT INTO jobs (partition_id, job_id, namespace, name, owner, definition, extras, task_kind, tier,"
            " timeout_us, overlap, max_running, queue_limit) SELECT k.partition_id, k.job_id, namespace, k.name,"
            " owner, definition, extras, task_kind, tier, timeout_us, overlap, max_running, queue_limit"
            " FROM jobs, unnest(%s::int2[], %s::uuid[], %s::text[]) AS k (partition_id, job_id, name) WHERE jobs.job_id = %s",
            (
                [partition_of(job) for _, job in copies],
                [job for _, job in copies],
                [name for name, _ in copies],
                template,
            ),
        )
    team.begin()
    team.db.execute("UPDATE notice_cursors SET read_to = clock_timestamp() - interval '5 seconds'")
    team.db.execute(
        "INSERT INTO runs (partition_id, job_id, scheduled_at, status, origin, job_version, tier, task_kind, reason, finished_at)"
        " SELECT partition_id, job_id, now() - n * interval '1 second', 'failed', 'schedule', 1, 'default', 'http', 'timeout',"
        " now() - interval '4 seconds' FROM jobs, generate_series(5, 14) AS n WHERE task_kind = 'http'"
    )
    team.db.execute("INSERT INTO dead_runs SELECT partition_id, job_id, scheduled_at, finished_at FROM runs")
    assert team._count("dead_runs") == 10_000
    assert team.round() == []
    assert team._count("notices") == 2
    team.pass_time(10)
    messages = sorted(team.round(), key=lambda body: str(body["cause"]))
    assert [(body["cause"], body["count"], len(body["jobs"])) for body in messages] == [
        ("timeout a.example.com", 5000, 20),
        ("timeout b.example.com", 5000, 20),
    ]
    assert "500 jobs affected" in messages[0]["text"]
    assert "and 480 more" in messages[0]["text"]


def test_missed_times_are_reported_although_the_next_run_succeeds(team: Team) -> None:
    team.channel()
    job = team.create("sync", notify="alerts")
    team.begin()
    team.db.execute("UPDATE notice_cursors SET read_to = clock_timestamp() - interval '9 seconds'")
    team.db.execute(
        "INSERT INTO gaps (partition_id, job_id, first_at, last_at, count, at_least, job_version, created_at) VALUES"
        " (%s, %s, now() - interval '2 hours', now() - interval '1 hour', 2, false, 1, now() - interval '5 seconds')",
        (partition_of(job), job),
    )
    assert team.round() == []
    team.succeed(job)
    assert team.round() == []
    team.pass_time(10)
    messages = team.round() + team.round()
    assert [(body["action"], body["cause"], body["count"]) for body in messages] == [
        ("open", "missed", 2),
        ("close", "missed", 2),
    ]
