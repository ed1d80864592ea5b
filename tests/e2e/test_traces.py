"""Tracing with real processes: spans exported by node, worker and API, and the context sent to the target."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from kombu import Connection

from tests.support.collector import Collector, Seen
from tests.support.patience import PATIENCE
from tests.support.platform import Platform
from tests.support.ports import reserve_port
from tests.support.processes import Process
from tests.support.receiver import Receiver
from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.telemetry import span_exporter, traces
from tocsin.telemetry.span_exporter import SPANS_A_SECOND
from tocsin.telemetry.spans import Span

pytestmark = pytest.mark.integration

Start = Callable[..., Platform]


@pytest.fixture
def collector() -> Iterator[Collector]:
    with Collector() as running:
        yield running


@pytest.fixture
def start(database_url: str, private_broker: str) -> Iterator[Start]:
    """Provide a function that starts an API, a node and a worker with the given variables."""
    with ExitStack() as stack:

        def started(**env: str) -> Platform:
            env = {"OTEL_BSP_SCHEDULE_DELAY": "100", **env}
            platform = stack.enter_context(Platform(database_url, private_broker, **env))
            platform.processes = [platform.api, platform.node(), platform.worker()]
            return platform

        yield started


def end(platform: Platform) -> None:
    """Stop all processes gracefully, so that they export their remaining spans."""
    assert [process.terminate() for process in platform.processes] == [0, 0, 0]


def test_node_worker_and_target_see_one_trace(start: Start, collector: Collector, receiver: Receiver) -> None:
    platform = start(TOCSIN_TRACES=collector.url, TOCSIN_TRACES_RATIO="1")
    run_id = platform.trigger(platform.create("traced", f"{receiver.url}/ok"))
    platform.wait_for_end(run_id)
    end(platform)
    (fire,) = collector.spans(name="fire")
    spans = {span.name: span for span in collector.spans(trace=fire.trace)}
    assert len(collector.spans(trace=fire.trace)) == len(spans) == 6
    parents = {
        name: next((s.name for s in spans.values() if s.id == span.parent), "")
        for name, span in spans.items()
    }
    assert parents == {
        "fire": "", "publish": "fire", "run": "publish", "claim": "run", "POST": "run", "finish": "run",
    }  # fmt: skip
    services = {name: span.service for name, span in spans.items()}
    assert services == {
        **dict.fromkeys(("fire", "publish"), "tocsin-beat"),
        **dict.fromkeys(("run", "claim", "POST", "finish"), "tocsin-worker"),
    }
    assert all(span.begin <= span.end and not span.failed for span in spans.values())
    assert [spans[name].attributes["tocsin.run"] for name in ("fire", "run")] == [run_id, run_id]
    assert spans["POST"].attributes["http.response.status_code"] == 200
    (request,) = receiver.requests()
    assert request.headers["traceparent"] == f"00-{fire.trace}-{spans['POST'].id}-01"


@pytest.mark.slow
def test_celery_task_gets_the_trace_in_its_message(
    start: Start, collector: Collector, private_broker: str
) -> None:
    platform = start(TOCSIN_TRACES=collector.url, TOCSIN_TRACES_RATIO="1")
    task = {"name": "team.work", "queue": "team"}
    platform.wait_for_end(platform.trigger(platform.create("team", "", task={"celery": task})))
    end(platform)
    with Connection(private_broker) as connection:
        message = connection.SimpleQueue("team").get(timeout=PATIENCE)
    (call,) = collector.spans(name="celery")
    assert message.headers["traceparent"] == f"00-{call.trace}-{call.id}-01"


@pytest.mark.slow
def test_request_belongs_to_its_caller_s_trace(start: Start, collector: Collector) -> None:
    platform = start(TOCSIN_TRACES=collector.url, TOCSIN_TRACES_RATIO="0")
    trace, span = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
    platform.client.get("/jobs")
    for flag in ("00", "01"):
        answer = platform.client.get(
            "/v1/jobs/name:none", headers={"traceparent": f"00-{trace}-{span}-{flag}"}
        )
        assert answer.status_code == 404
    end(platform)
    (seen,) = collector.spans()
    assert (seen.service, seen.name, seen.trace, seen.parent) == (
        "tocsin-api",
        "GET /jobs/{job_id}",
        trace,
        span,
    )
    assert seen.attributes["tocsin.request"] == answer.headers["request-id"]


@pytest.mark.gate
@pytest.mark.long
def test_ratio_0_keeps_only_failed_and_slow_spans(
    start: Start, collector: Collector, receiver: Receiver
) -> None:
    platform = start(TOCSIN_TRACES=collector.url, TOCSIN_TRACES_RATIO="0", TOCSIN_TRACES_SLOW="1.5")
    secret = "a-value-that-is-nobody-s-business"
    task = {
        "url": f"{receiver.url}/status/503?times=1&key={secret}",
        "body": secret,
        "headers": {"X-Key": secret},
    }
    flaky = platform.create("flaky", "", task={"http": task}, retryPolicy={"maxAttempts": 2, "initial": "0s"})
    slow = platform.create("slow", f"{receiver.url}/slow?seconds=2")
    fast = platform.create("fast", f"{receiver.url}/ok")
    runs = [platform.trigger(job) for job in (flaky, slow, fast)]
    assert [platform.wait_for_end(run)["status"] for run in runs] == ["succeeded"] * 3
    end(platform)
    kept = {span.attributes["tocsin.run"]: span for span in collector.spans(name="run")}
    assert set(kept) == set(runs[:2])
    failed = kept[runs[0]]
    assert (failed.failed, failed.parent) == (True, ""), "the first span of its trace: the node told nothing"
    about = {name: failed.attributes[name] for name in ("tocsin.attempt", "tocsin.status", "error.type")}
    assert about == {"tocsin.attempt": 1, "tocsin.status": "scheduled", "error.type": "http_status"}
    assert not kept[runs[1]].failed
    assert {span.name for span in collector.spans()} == {"run", "claim", "POST", "finish"}
    assert secret.encode() not in collector.raw
    assert b"slow?" not in collector.raw, "neither paths nor queries"
    flags = {request.headers["traceparent"][-2:] for request in receiver.requests()}
    assert flags == {"00"}


@pytest.mark.gate
@pytest.mark.long
def test_retry_is_a_trace_of_its_own_that_follows_the_first(
    start: Start, collector: Collector, receiver: Receiver
) -> None:
    platform = start(TOCSIN_TRACES=collector.url, TOCSIN_TRACES_RATIO="1")
    policy = {"maxAttempts": 2, "initial": "0s"}
    run = platform.trigger(platform.create("flaky", f"{receiver.url}/status/503?times=1", retryPolicy=policy))
    platform.wait_for_end(run)
    end(platform)
    by_attempt: dict[int, Seen] = {s.attributes["tocsin.attempt"]: s for s in collector.spans(name="fire")}
    assert by_attempt[2].follows == [by_attempt[1].trace] != [by_attempt[2].trace]


@pytest.mark.gate
@pytest.mark.long
def test_no_spans_are_sent_when_traces_are_off(
    start: Start, collector: Collector, receiver: Receiver
) -> None:
    platform = start(OTEL_EXPORTER_OTLP_ENDPOINT=collector.url, TOCSIN_TRACES_RATIO="1")
    run = platform.trigger(
        platform.create("quiet", f"{receiver.url}/status/500", retryPolicy={"maxAttempts": 1})
    )
    platform.wait_for_end(run)
    end(platform)
    assert collector.raw == b""
    assert "traceparent" not in receiver.requests()[0].headers


@pytest.mark.long
def test_unreachable_collector_delays_no_run_and_is_logged_once(start: Start, receiver: Receiver) -> None:
    platform = start(TOCSIN_TRACES=f"http://127.0.0.1:{reserve_port()}", TOCSIN_TRACES_RATIO="1")
    job = platform.create("traced", f"{receiver.url}/ok")
    _, _, worker = platform.processes
    platform.wait_for_end(platform.trigger(job))
    worker.wait_for_line("traces_lost")
    for _ in range(20):
        assert platform.wait_for_end(platform.trigger(job))["status"] == "succeeded"
    end(platform)
    assert worker.text().count("traces_lost") == 1


def test_tracing_error_is_contained_and_logged_once(
    collector: Collector, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(
        traces, "exporter", span_exporter.SpanExporter(Settings(traces=collector.url), "test")
    )
    for _ in range(3):
        traces.record(lambda: 1 / 0)
    assert [record.message.partition(":")[0] for record in caplog.records] == [
        "trace_failed error_type=ZeroDivisionError"
    ]


@pytest.mark.slow
def test_flood_of_spans_is_cut(collector: Collector, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(span_exporter, "monotonic", lambda: 7.0)
    exporter = span_exporter.SpanExporter(Settings(traces=collector.url), "test")
    now = clock.now()
    for number in range(1, SPANS_A_SECOND + 500):
        exporter.export(Span(name="one", trace=number, id=number, parent=None, begin=now, end=now))
    exporter.close()
    assert len(collector.spans()) == SPANS_A_SECOND


@pytest.mark.slow
def test_start_without_the_extra_names_the_extra_to_install(tmp_path: Path) -> None:
    (tmp_path / "opentelemetry").mkdir()
    (tmp_path / "opentelemetry/__init__.py").touch()  # found first, and without an exporter
    env = {"PYTHONPATH": str(tmp_path), "TOCSIN_TRACES": "http://127.0.0.1:4318"}
    for command in (["tocsin_cli", "beat"], ["tocsin_tasks"]):
        with Process([sys.executable, "-m", *command], env=env) as process:
            process.wait_for_line(r"TOCSIN_TRACES.*install tocsin with its extra `otel`")
            assert process.wait() != 0
