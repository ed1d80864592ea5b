"""The same contract on every kind of task, as in docs/reference/task-kinds.md."""

from __future__ import annotations

import json
import shlex
from dataclasses import replace
from datetime import timedelta
from typing import Any
from uuid import uuid4

import pytest

from shell_scripts import digest
from tests.e2e.conformance.kinds import KINDS, Kind, Work
from tests.support.patience import eventually, growing_limits
from tocsin.model.status import FINAL, NOT_STOPPED
from tocsin.model.tasks.task import Task
from tocsin.workflows.history.events import MAX_VALUE_BYTES

OUTPUT_LIMIT = 262_144
VALUES = [None, False, 0, 2**70, 1.0, "", "123", 'é "\\\n\0😀', [], {"b": [1e22, None], "a": {}}]
STOPPED_KINDS = {"function", "command", "docker", "kubernetes"}
REMOTE_KINDS = {"callback", "poll", "celery"}
ACCEPTED = (
    "SELECT 1 FROM runs WHERE finished_at IS NULL AND (lease_owner LIKE 'callback:%' OR reason = 'polling')"
)


def printing(value: Any) -> str:
    return f"printf %s {shlex.quote(json.dumps(value))}"


def repeating(character: str, count: int) -> str:
    """Return a script that prints a long JSON text as one line: `count` characters and three more bytes."""
    return f"""printf '"'; yes {character} | head -n {count} | tr -d '\\n'; echo '"'"""


def results(kind: Kind, *scripts: str) -> list[Any]:
    """Return what workflows receive from these scripts."""
    platform = kind.platform
    tasks = [{"workflow": {"name": "result", "args": [kind.task(script)]}} for script in scripts]
    runs = [platform.trigger(platform.create(uuid4().hex, "", task=task)) for task in tasks]
    return [json.loads(platform.wait_for_end(run)["output"]["text"]) for run in runs]


def check_stopped_or_reported(kind: Kind, work: Work, run: dict[str, Any]) -> None:
    assert (NOT_STOPPED in run["error"]) is (kind.name in REMOTE_KINDS), run["error"]
    if kind.name in STOPPED_KINDS:
        eventually(lambda: not work.pids())


def test_every_kind_is_covered() -> None:
    assert Task.model_fields.keys() - set(KINDS) == {"notice"}  # only tocsin itself creates these


def test_input_arrives_unchanged(kind: Kind) -> None:
    text = " é😀 'a' \"b\" \\n\n$HOME `id` %s; {x} "
    run = kind.platform.wait_for_end(kind.start(f'test "$INPUT" = {shlex.quote(text)}', text))
    assert (run["status"], run["error"]) == ("succeeded", None)


def test_result_keeps_its_type(kind: Kind) -> None:
    assert results(kind, *map(printing, VALUES)) == list(map(digest, VALUES))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["function", "workflow"])
def test_result_of_python_code_with_nan_is_an_error(platform, name: str) -> None:
    (failure,) = results(Kind(name, platform, ""), "printf [NaN]")
    assert "is not valid JSON" in failure["error"]


@pytest.mark.gate
@pytest.mark.ci_cases("http", "celery")
def test_large_result_is_whole_or_an_error(kind: Kind) -> None:
    sizes = [("€", OUTPUT_LIMIT // 2), ("x", MAX_VALUE_BYTES - 3), ("x", MAX_VALUE_BYTES)]
    *values, failure = results(kind, *(repeating(*size) for size in sizes))
    assert values == [digest(character * count) for character, count in sizes[:2]]
    assert "elsewhere and return" in failure["error"]


def test_output_of_a_job_is_whole_or_marked(kind: Kind) -> None:
    runs = [kind.start(repeating("x", count)) for count in (OUTPUT_LIMIT - 3, OUTPUT_LIMIT)]
    below, above = map(kind.platform.wait_for_end, runs)
    assert below["status"] == above["status"] == "succeeded"
    if kind.name == "celery":
        assert below["output"] is above["output"] is None
    else:
        assert json.loads(below["output"]["text"]) == "x" * (OUTPUT_LIMIT - 3)
        assert (below["output"]["truncated"], above["output"]["truncated"]) == (
            False,
            kind.name != "workflow",
        )


def test_timeout_ends_the_run(kind: Kind, work: Work) -> None:
    for seconds in growing_limits(2):
        run_id = kind.start(work.script, timeout=f"{seconds}s")
        eventually(lambda run_id=run_id: work.pids() or kind.platform.run(run_id)["status"] in FINAL)
        has_begun = bool(work.pids())
        run = kind.platform.wait_for_end(run_id)
        # Kubernetes reports the start of a container a moment after its process has begun.
        if has_begun and not run["error"].startswith("the pod did not start within"):
            break
    reason = "raised" if kind.name == "workflow" else "timeout"
    assert (run["status"], run["reason"]) == ("failed", reason), run["error"]
    assert "timeout" in run["error"]
    check_stopped_or_reported(kind, work, run)


def test_retry_executes_the_task_once_for_each_attempt(kind: Kind, work: Work) -> None:
    for succeeds, status in ((True, "succeeded"), (False, "failed")):
        run_id = kind.start(work.script, retryPolicy={"maxAttempts": 2, "initial": "0.01s"})
        work.end(succeeds=False)
        work.end(succeeds=succeeds)
        assert (kind.platform.wait_for_end(run_id)["status"], work.pids()) == (status, [])


def test_cancel_ends_the_run(kind: Kind, work: Work) -> None:
    run_id = replace(kind, poll_interval="5m").start(work.script, retryPolicy={"maxAttempts": 2})
    eventually(work.pids)
    if kind.name in REMOTE_KINDS:
        kind.platform.wait(lambda: kind.platform.database.execute(ACCEPTED).fetchone())
    kind.platform.client.post(f"/runs/{run_id}/cancel").raise_for_status()
    run = kind.platform.wait_for_end(run_id)
    assert run["status"] == "cancelled"
    check_stopped_or_reported(kind, work, run)


def test_secret_is_masked_or_refused(kind: Kind) -> None:
    client, reference = kind.platform.client, "${secret:word}"
    client.put("/secrets/word", json={"value": "open-sesame"}).raise_for_status()
    if kind.name in {"celery", "kubernetes", "workflow"}:
        response = client.post("/jobs", json={"name": uuid4().hex, "task": kind.task("true", reference)})
        expected = (201, "not_replaced") if kind.name == "workflow" else (422, "secret_place")
        (problem,) = response.json()["warnings" if response.is_success else "errors"]
        assert (response.status_code, problem["code"]) == expected
        return
    for script in ('echo "\\"<$INPUT>\\""', 'echo "<$INPUT>" >&2; exit 1'):
        run = kind.platform.wait_for_end(kind.start(script, reference))
        stored = json.dumps(run) + client.get(f"/runs/{run['runId']}/logs").text
        assert "<***>" in stored
        assert "open-sesame" not in stored


def test_pause_holds_and_deletion_cancels_the_runs_that_have_not_begun(kind: Kind, work: Work) -> None:
    platform = kind.platform
    job = kind.create(work.script, schedule={"every": "1s"}, concurrency={"overlap": "queue"})
    eventually(work.pids)
    platform.wait(lambda: len(platform.runs(job)) >= 3)
    first, second, third = (run["runId"] for run in platform.runs(job)[:3])
    platform.client.post(f"/jobs/{job}/pause").raise_for_status()
    work.end(succeeds=True)
    assert platform.wait_for_end(first)["status"] == "succeeded"
    platform.wait(lambda: platform.run(second)["reason"] == "job_paused")
    assert work.pids() == []

    platform.client.post(f"/jobs/{job}/resume").raise_for_status()
    eventually(work.pids)
    platform.client.delete(f"/jobs/{job}").raise_for_status()
    work.end(succeeds=True)
    assert platform.wait_for_end(second)["status"] == "succeeded"
    assert (platform.wait_for_end(third)["reason"], work.pids()) == ("job_deleted", [])


def test_scheduled_time_arrives_in_the_zone_of_the_job(kind: Kind) -> None:
    day = kind.platform.now().date() - timedelta(days=2)
    script = f'test "$INPUT" = "{day - timedelta(days=1)}T19:00:00Z {day} {day}T00:30:00+05:30"'
    text = "{{ nominalTime }} {{ nominalDate }} {{ nominalLocalTime }}"
    job = kind.create(script, text, schedule={"cron": "30 0 * * *", "timeZone": "Asia/Kolkata"}, paused=True)
    response = kind.platform.client.post(f"/jobs/{job}/runs", json={"nominalTime": str(day)})
    assert kind.platform.wait_for_end(response.raise_for_status().json()["runId"])["status"] == "succeeded"
