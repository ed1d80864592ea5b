"""The client with the API in the same process: streams and lost responses."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import httpx
import pytest

from tests.support.api import Api
from tests.support.node_and_worker import World
from tests.support.run_rows import ended
from tocsin.client import Client, RefusedError
from tocsin.client.wire import Patience, reply_of
from tocsin.ids import parse_run_id
from tocsin.model.status import Reason
from tocsin.store.attempts.records import Ending
from tocsin.store.runs import summary as groups
from tocsin.store.runs.logs import _PUT as PUT
from tocsin.store.runs.logs import Chunk, Line, _arguments
from tocsin_cli import main


@pytest.fixture
def client(api: Api) -> Client:
    client = Client("http://testserver")
    client.close()
    client._last_pool.http, client._last_pool._idle = api.http, [api.http]
    return client


Command = Callable[[str], tuple[list[str], str]]


@pytest.fixture
def command(client: Client, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Command:
    """Run a command with this client; return its lines with single spaces, and its stderr."""
    monkeypatch.setattr("tocsin.client.synchronous.Client", lambda *_args, **_options: client)
    monkeypatch.setattr(client, "close", lambda: None)

    def call(line: str) -> tuple[list[str], str]:
        capsys.readouterr()
        main.run(line.split())
        out, err = capsys.readouterr()
        return [" ".join(row.split()) for row in out.splitlines()], err

    return call


def test_runs_are_summarized(
    api: Api, client: Client, command: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World(api)
    for reason in (Reason.TIMEOUT, Reason.TIMEOUT, Reason.CONNECTION):
        due = world.due()
        world.fire()
        world.work(due, Ending.FAILED, reason=reason, error="no\x1b[31m")
    world.job()
    summary = client.run_summary(unresolved=True)
    assert [(group.reason, group.count) for group in summary.items] == [("timeout", 2), ("connection", 1)]
    assert (summary.complete, summary.omitted) == (True, 0)
    assert [group.job_name for group in client.run_summary("job", reason="connection").items] == ["job-3"]
    (header, row), err = command("run summary job-3 --by job,reason,hour --unresolved -o wide")
    assert (header, err) == ("JOB REASON HOUR RUNS JOBS NEWEST RUN OLDEST ERROR", "")
    assert row.startswith("job-3 connection")
    assert row.endswith("no?[31m")
    assert "choose from cause, reason, job" in command("run summary --by team")[1]

    last = {job.name: job.last_run and job.last_run.status for job in client.jobs()}
    assert (last["job-1"], last["job-4"]) == ("failed", None)
    assert " failed " in command("job list --name job-1")[0][1]
    assert "LAST" not in command("job get job-1 -o table")[0][0]

    monkeypatch.setattr(groups, "MAX_GROUPS", 1)
    assert client.run_summary().omitted == 1
    assert "2 of 3 runs" in command("run summary -o json")[1]


@pytest.mark.slow
def test_calendar_counts_times(api: Api, client: Client, command: Command) -> None:
    api.job(schedule={"at": "2035-01-01T01:30:00Z"})
    start = datetime(2035, 1, 1, tzinfo=UTC)
    assert [hour.scheduled for hour in client.calendar(start, start + timedelta(hours=3)).items] == [0, 1, 0]
    lines, err = command("calendar --from 2035-01-01 --to 2035-01-02 --time utc")
    assert (len(lines), lines[2], err) == (49, "2035-01-01 01:00:00 UTC 1 0", "")
    assert len(command("calendar -o name")[0]) == 24
    assert "not a valid date or time for --from" in command("calendar --from soon")[1]
    assert "fix: add --from" in command("calendar --missed")[1]
    api.db.execute(
        "INSERT INTO gaps (partition_id, job_id, first_at, last_at, count, at_least, job_version)"
        " SELECT partition_id, job_id, now() - interval '2 hours', now() - interval '1 hour', 7, true, 1 FROM jobs"
    )
    earlier = client.job("nightly").created_at - timedelta(hours=3)
    assert [gap.count for gap in client.calendar(earlier).missed] == [7]
    assert command(f"calendar --missed --from {earlier.isoformat()}")[0][1].startswith("nightly 7+ ")

    assert client.explain("nightly", start.date()).nominal_time == start + timedelta(minutes=90)
    assert command("why nightly 2035-01-01 --time utc")[0][0] == "2035-01-01 01:30:00 UTC:"
    assert "has no time on 2035-01-02" in command("why nightly 2035-01-02")[0][0]


@pytest.mark.slow
def test_only_a_line_feed_ends_an_event(api: Api, client: Client) -> None:
    """JSON leaves these characters as they are; `str.splitlines` ends a line at each."""
    text = "a\u2028b\u2029c\x85d\x0ce"
    run = ended(api)
    key = parse_run_id(run)
    assert key is not None
    api.db.execute(PUT, _arguments([Chunk(key=key, attempt=1, lines=(Line(1, "", "stdout", text),))]))
    assert [line.text for line in client.logs(run, follow=True)] == [text]


def test_times_are_explained_and_run(api: Api, client: Client) -> None:
    api.job(schedule={"cron": "0 5 * * *", "timeZone": "Asia/Tokyo"})
    explanation = client.explain("nightly", datetime(2035, 1, 1, 5, 30))
    assert (explanation.code, [step.text for step in explanation.steps]) == (
        "not_a_time",
        ["scheduled time"] * 2,
    )
    assert client.explain("nightly").code == "not_due_yet"
    first = datetime.now(UTC).date() - timedelta(days=5)  # within the history, so that outcomes are known
    planned = client.start_backfill("nightly", first, first + timedelta(days=2), dry_run=True)
    assert (planned.backfill_id, planned.total, planned.outcomes) == (None, 3, {"never": 3})
    started = client.start_backfill("nightly", first, again="failed", most=1)
    assert started.backfill_id is not None
    assert client.change_backfill("cancel", started.backfill_id, reason="typo").reason == "typo"
    assert client.backfill(started.backfill_id).state == "cancelled"
    assert [backfill.backfill_id for backfill in client.backfills("nightly")] == [started.backfill_id]
    assert list(client.breaches(start=first)) == list(client.service_levels(start=first)) == []


def test_edit_with_a_lost_response_is_not_stale(
    api: Api, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    api.job()
    send, sent = api.http.send, []

    def lose_the_first(request: httpx.Request, **more: Any) -> httpx.Response:
        answer = send(request, **more)
        sent.append(answer.status_code)
        if len(sent) == 1:
            raise httpx.ReadError("the connection broke")
        return answer

    monkeypatch.setattr(api.http, "send", lose_the_first)
    assert client.update_job("nightly", {"description": "x"}, version=1).version == 2
    assert sent == [200, 200]
    with pytest.raises(RefusedError, match="stale_version"):
        client.update_job("nightly", {"description": "y"}, version=1)


def test_redirect_to_https_is_named() -> None:
    request = httpx.Request("GET", "http://tocsin.test/jobs")
    answer = httpx.Response(308, headers={"location": "https://tocsin.test/jobs"}, request=request)
    with pytest.raises(RefusedError) as refused:
        reply_of(answer, "GET /jobs")
    assert (refused.value.status, refused.value.code) == (308, "http_308")
    assert "use https://tocsin.test as the server address" in refused.value.fix


@pytest.mark.slow
@pytest.mark.parametrize(
    ("invalid", "code"), [({"tier": "gold"}, "validation"), ({"description": "\x00"}, "invalid_json")]
)
def test_an_invalid_job_does_not_prevent_its_neighbours(
    client: Client, invalid: dict[str, str], code: str
) -> None:
    task = {"http": {"url": "https://x.example/", "method": "POST", "body": "x" * 60_000}}
    documents = [{"name": f"job-{number}", "task": task} for number in range(20)]  # more than the body limit
    documents[7] |= invalid
    results = client.create_jobs(documents)
    assert results.pop(7).code == code
    assert [job.name for job in results] == [f"job-{number}" for number in range(20) if number != 7]


def test_schedule_takes_a_datetime(client: Client) -> None:
    first, second = (datetime(2035, 1, day, tzinfo=UTC) for day in (1, 2))
    job = {"name": "once", "schedule": {"at": first}, "task": "shop.remind"}
    assert client.create_job(job).next_run_at == first
    assert client.update_job("once", {"schedule": {"at": second}}).next_run_at == second
    assert client.apply([job]).updated == 1


def test_clients_with_the_same_retry_after_wait_for_different_times() -> None:
    error = RefusedError(429, {"code": "too_many_requests"}, "GET /jobs", {"retry-after": "20"})
    pauses = {Patience(3600).after_refusal(error) for _ in range(3)}
    assert len(pauses) > 1
    assert all(20 <= pause < 21 for pause in pauses)
