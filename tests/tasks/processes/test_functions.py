"""Plain functions with `@job`: applied from their module, and executed as processes."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.command_line import tocsin
from tests.support.paths import APPS
from tests.support.platform import Platform
from tests.support.process_table import is_alive
from tests.tasks.processes.conftest import log_of, printed_pids, start

WORKER = {"TOCSIN_FUNCTIONS": "shop_jobs", "PYTHONPATH": str(APPS), "shop.region": "eu", "shop-mode": "é"}


@pytest.fixture(scope="module")
def platform(module_platform: Platform) -> Iterator[Platform]:
    worker = module_platform.worker(**WORKER, TOCSIN_WORKFLOWS="shop_jobs")
    yield module_platform
    worker.kill()


def call(platform: Platform, name: str, **fields) -> str:
    return start(platform, {"function": {"name": f"shop_jobs.{name}", **fields}})


def cli(platform: Platform, path: Path, *arguments: str) -> tuple[int, str, str]:
    return tocsin(*arguments, TOCSIN_API_URL=str(platform.client.base_url), PYTHONPATH=str(path))


@pytest.mark.slow
def test_declared_jobs_are_applied_and_run(platform: Platform) -> None:
    assert cli(platform, APPS, "apply", "--module", "shop_jobs", "--yes")[0] == 0
    assert platform.client.get("/jobs/name:shop_jobs.report").json()["concurrency"]["overlap"] == "skip"
    report, fail, count = (
        platform.wait_for_end(platform.trigger(f"name:shop_jobs.{name}"))
        for name in ("report", "fail", "count")
    )
    assert (json.loads(report["output"]["text"]), count["output"]["text"]) == ({"region": "eu"}, "3")
    assert {line["text"] for line in log_of(platform, report["runId"])} == {
        "reporting eu",
        f"INFO shop: run {report['runId']}",
    }
    assert (fail["reason"], fail["error"], fail["attempt"]) == ("raised", "KeyError: 'price'", 2)
    assert 'shop_jobs.py", line' in fail["traceback"]
    assert "function_process" not in fail["traceback"]


def test_job_above_a_workflow_executes_the_workflow(platform: Platform) -> None:
    assert cli(platform, APPS, "apply", "--module", "shop_jobs", "--yes")[0] == 0
    run = platform.wait_for_end(platform.trigger("name:shop_jobs.close_day"))
    assert (run["status"], run["error"]) == ("failed", "RuntimeError: executed")


@pytest.mark.slow
def test_arguments_keep_their_order_and_numbers(platform: Platform) -> None:
    run = platform.wait_for_end(call(platform, "report", args=["us"], kwargs={"zeta": 1e22, "a": None}))
    assert run["output"]["text"] == '{"region": "us", "zeta": 1e+22, "a": null}'


@pytest.mark.slow
@pytest.mark.gate
@pytest.mark.ci_cases("INFO")
@pytest.mark.parametrize("level", ["INFO", None])
def test_function_behaves_as_when_it_is_called_plainly(platform: Platform, tmp_path: Path, level) -> None:
    program = (
        f"import json, shop_jobs; print(json.dumps(shop_jobs.observe('{tmp_path}/plain.log', {level!r})))"
    )
    plain = subprocess.check_output([sys.executable, "-c", program], env=os.environ | WORKER, input=b"")
    run = platform.wait_for_end(call(platform, "observe", args=[f"{tmp_path}/job.log", level]))
    assert json.loads(run["output"]["text"]) == json.loads(plain)
    assert json.loads(plain)[0] == "informed\n" * bool(level) + "warned\n"


@pytest.mark.slow
def test_permanent_error_is_not_retried(platform: Platform) -> None:
    task = {"function": {"name": "shop_jobs.fail", "args": [True]}}
    run = platform.wait_for_end(start(platform, task, retryPolicy={"maxAttempts": 3}))
    assert (run["reason"], run["attempt"]) == ("permanent", 1)


@pytest.mark.slow
def test_crash_ends_only_its_own_process(platform: Platform) -> None:
    run = platform.wait_for_end(call(platform, "crash"))
    assert (run["reason"], "SIGABRT" in run["error"]) == ("signal", True)


@pytest.mark.slow
def test_cancelled_function_cleans_up_and_ends(platform: Platform) -> None:
    (pid,) = printed_pids(platform, run := call(platform, "hang"), 1)
    platform.client.post(f"/runs/{run}/cancel")
    assert platform.wait_for_end(run)["status"] == "cancelled"
    assert (is_alive(pid), log_of(platform, run)[-1]["text"]) == (False, "cleaned up")


@pytest.mark.slow
def test_stopped_worker_costs_the_attempt(platform: Platform) -> None:
    worker = platform.worker(**WORKER, TOCSIN_POOLS="own", TOCSIN_DRAIN_TIMEOUT="0.1")
    run = start(platform, {"function": {"name": "shop_jobs.hang"}}, pool="own")
    (pid,) = printed_pids(platform, run, 1)
    worker.terminate()
    result = platform.wait_for_end(run)
    assert (result["reason"], result["attempt"], is_alive(pid)) == ("lease_expired", 1, False)
    assert result["status"] == "failed"


@pytest.mark.slow
def test_function_without_job_is_never_called(platform: Platform) -> None:
    run = call(platform, "undeclared")

    def is_explained() -> bool:
        (cause, *_) = platform.client.get(f"/runs/{run}/why").json()["causes"]
        return "no function shop_jobs.undeclared has @job" in cause["detail"]

    platform.wait(is_explained)
    assert log_of(platform, run) == []
    platform.client.post(f"/runs/{run}/cancel")


@pytest.mark.slow
def test_job_of_a_removed_function_is_deleted_with_its_set(platform: Platform, tmp_path: Path) -> None:
    for module, names in (("before", "ab"), ("after", "a")):
        functions = "".join(f"@job(name='set-{name}')\ndef {name}(): ...\n" for name in names)
        (tmp_path / f"{module}.py").write_text(f"from tocsin import job\n{functions}")
        arguments = ("apply", "--module", module, "--set", "shop", "--max-delete", "1", "--yes")
        assert cli(platform, tmp_path, *arguments)[0] == 0
    assert [job["name"] for job in platform.client.get("/jobs?name=set-*").json()["items"]] == ["set-a"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("@job('61 * * * *')\ndef late(): ...", "broken.py:2"),
        ("@job()\ndef needy(region): ...", "missing a required argument: 'region'"),
        ("@job()\ndef lazy(): yield", "is a generator"),
        ("job()(lambda: 1)", "workers cannot import <lambda>"),
        ("@job(args=[{1}])\ndef odd(items): ...", "pass only JSON values"),
        (
            "from datetime import timedelta\n@job(timeout=timedelta(1))\ndef slow(): ...",
            'timeout is a timedelta, which JSON cannot represent: write it as a text, such as "20m"',
        ),
        (
            "from tocsin import workflow\n@workflow\n@job()\nasync def flow(): ...",
            "write @job above @workflow",
        ),
        ("@job('@daily', timezone='UTC')\ndef daily(): ...", "write time_zone"),
        ("import missing_package", 'broken.py", line 2'),
    ],
)
def test_lint_names_the_mistake(tmp_path: Path, source: str, message: str) -> None:
    (tmp_path / "broken.py").write_text(f"from tocsin import job\n{source}\n")
    code, stdout, stderr = tocsin("lint", "--module", "broken", PYTHONPATH=str(tmp_path))
    assert code != 0
    assert message in stdout + stderr


@pytest.mark.slow
def test_function_that_was_removed_under_a_worker_is_named(platform: Platform, tmp_path: Path) -> None:
    module = tmp_path / "shrinking.py"
    module.write_text("from tocsin import job\n\n@job('@yearly')\ndef gone(): ...\n")
    worker = platform.worker(TOCSIN_FUNCTIONS="shrinking", PYTHONPATH=str(tmp_path), TOCSIN_POOLS="shrinking")
    task = {"function": {"name": "shrinking.gone"}}
    assert platform.wait_for_end(start(platform, task, pool="shrinking"))["status"] == "succeeded"
    module.write_text("")
    run = platform.wait_for_end(start(platform, task, pool="shrinking"))
    worker.kill()
    assert (run["reason"], "shrinking.gone was removed" in run["error"]) == ("permanent", True)


SENTRY_JOB = """
import sentry_sdk
from tocsin import job

@job("0 3 1 1 *")
def nightly():
    show = lambda event, hint: print("Sentry has", event["exception"]["values"][0]["value"])
    sentry_sdk.init("http://key@127.0.0.1:1/1", before_send=show, send_client_reports=False, auto_enabling_integrations=False)
    raise ValueError("no such account")
"""


@pytest.mark.slow
def test_exception_reaches_sentry(platform: Platform, tmp_path: Path) -> None:
    (tmp_path / "sentry_job.py").write_text(SENTRY_JOB)
    platform.worker(TOCSIN_FUNCTIONS="sentry_job", TOCSIN_POOLS="sentry", PYTHONPATH=str(tmp_path))
    run = start(platform, {"function": {"name": "sentry_job.nightly"}}, pool="sentry")
    assert platform.wait_for_end(run)["error"] == "ValueError: no such account"
    assert "Sentry has no such account" in [line["text"] for line in log_of(platform, run)]
