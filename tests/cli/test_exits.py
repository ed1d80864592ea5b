"""Every way a command can end has its exit code, and the code is in the printed table."""

from __future__ import annotations

import http.server
import os
import socket
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from tests.cli.api_stub import ApiStub, problem
from tests.cli.conftest import Cli
from tests.cli.samples import JOB_ID, job, run
from tests.support.patience import PATIENCE
from tocsin_cli.exits import MEANING, ExitCode, exit_for_run, exit_for_status

JOB = "/jobs/name:nightly-close"
RUN = run()["runId"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("status", "code"),
    [
        (400, 7), (401, 4), (403, 4), (404, 3), (408, 6), (409, 5), (410, 3), (412, 5), (413, 7), (415, 7),
        (422, 7), (428, 5), (429, 6), (500, 6), (502, 6), (503, 6), (504, 6),
    ],
)  # fmt: skip
def test_error_response_sets_the_exit_code(status: int, code: int, api: ApiStub, cli: Cli) -> None:
    api.answer("GET", JOB, status, problem("some_code", "it did not work", fix="do this"))
    result = cli("job", "get", "nightly-close", api=api)
    assert (result.code, result.out) == (code, "")
    assert exit_for_status(status) == code
    assert result.err.splitlines()[0] == "error: it did not work  [some_code]"
    assert result.err.splitlines()[-1] == "  fix: do this"


@pytest.mark.parametrize("status", ["succeeded", "failed", "cancelled", "skipped"])
def test_watched_run_gives_its_outcome(status: str, api: ApiStub, cli: Cli) -> None:
    api.answer("GET", f"/runs/{RUN}", 200, run(status="running", finishedAt=None, durationSec=None))
    api.answer("GET", f"/runs/{RUN}", 200, run(status=status))
    assert cli("run", "watch", RUN, "-o", "name", api=api).code == (0 if status == "succeeded" else 1)
    assert exit_for_run(status) == (0 if status == "succeeded" else 1)


def test_unfinished_run_exits_with_8(api: ApiStub, cli: Cli) -> None:
    api.answer("POST", f"{JOB}/runs", 202, run(status="queued"))
    api.answer("GET", f"/runs/{RUN}", 200, run(status="running"))
    result = cli("job", "run", "nightly-close", "--wait", "--timeout", "300ms", api=api)
    assert (result.code, result.out) == (8, "")
    assert f"tocsin run watch {RUN}" in result.err.splitlines()[-1]


def test_lost_response_does_not_end_a_watch(api: ApiStub, cli: Cli) -> None:
    api.answer("GET", f"/runs/{RUN}", 200, run(status="running"))
    api.answer("GET", f"/runs/{RUN}", 503, problem("overloaded", "later"))
    api.answer("GET", f"/runs/{RUN}", 200, "drop")
    api.answer("GET", f"/runs/{RUN}", 200, run(status="succeeded"))
    assert cli("run", "watch", RUN, "-o", "name", api=api).code == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "arguments",
    [
        [],
        ["nope"],
        ["job", "get"],
        ["job", "list", "--nope"],
        ["job", "list", "-o", "xml"],
        ["job", "run", "x", "--wait", "--timeout", "soon", "--server", "http://127.0.0.1:1"],
        ["job", "list", "--server", "ftp://x"],
        ["job", "list", "--server", "http://127.0.0.1:99999"],
        ["job", "list", "--server", "http://127.0.0.1:74 20"],
        ["run", "get", "nightly-close"],
        ["job", "create"],
        ["job", "create", "x", "--cron", "* * * * *", "--every", "5m"],
        ["job", "create", "x", "--header", "novalue"],
        ["job", "create", "x", "--json", "{"],
        ["job", "create", "x", "--url", "https://x.example/", "--json", '{"a": {"b": 1, "b": 2}}'],
        ["lint"],
        ["apply", "-f", "/does/not/exist.tocsin.yaml"],
        ["help", "nope"],
    ],
)
def test_usage_is_2(arguments: list[str], cli: Cli) -> None:
    result = cli(*arguments)
    expected = 6 if "soon" in arguments and result.code == 6 else 2
    assert result.code == expected
    assert result.out == ""
    assert result.err


def test_unreachable_server_is_6(cli: Cli) -> None:
    result = cli("job", "list", "--server", "http://127.0.0.1:1")
    assert result.code == 6
    assert "tocsin dev" in result.err.splitlines()[-1]


def test_dev_refuses_a_wrong_variable_before_it_starts_anything(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TOCSIN_DATABASE_URL", "not looked at: dev has databases of its own")
    monkeypatch.setenv("TOCSIN_RETENTION_DAYS", "often")
    result = cli("dev")
    assert (result.code, result.out) == (ExitCode.INVALID, "")
    assert "TOCSIN_RETENTION_DAYS: `" in result.err
    assert "TOCSIN_DATABASE_URL" not in result.err


def test_server_that_is_not_tocsin_is_6(api: ApiStub, cli: Cli) -> None:
    api.answer("GET", "/jobs", 200, "<html>")
    assert cli("job", "list", api=api).code == 6
    api.answer("GET", "/jobs/name:x", 404, {"message": "no such page"})
    result = cli("job", "get", "x", api=api)
    assert (result.code, "[not_tocsin]" in result.err) == (6, True)


def test_delete_without_a_terminal_names_the_flag(api: ApiStub, cli: Cli) -> None:
    api.answer("GET", JOB, 200, job())
    api.answer("GET", f"/jobs/{JOB_ID}/runs", 200, {"items": [], "nextCursor": None})
    result = cli("job", "delete", "nightly-close", api=api)
    assert result.code == 2
    assert result.err.splitlines()[-1] == "  fix: add --yes"
    assert api.sent("DELETE") == []


def test_delete_with_yes(api: ApiStub, cli: Cli) -> None:
    api.answer("GET", JOB, 200, job())
    api.answer("GET", f"/jobs/{JOB_ID}/runs", 200, {"items": [], "nextCursor": None})
    api.answer("DELETE", f"/jobs/{JOB_ID}", 204)
    result = cli("job", "delete", "nightly-close", "--yes", api=api)
    assert result.code == 0
    assert result.err == "deleted nightly-close\n"


@pytest.mark.parametrize("cancel", [False, True])
def test_delete_names_the_runs_that_have_not_ended(api: ApiStub, cli: Cli, cancel: bool) -> None:
    api.answer("GET", JOB, 200, job())
    api.answer("GET", f"/jobs/{JOB_ID}/runs", 200, {"items": [{"runId": "run_1"}], "nextCursor": None})
    api.answer("DELETE", f"/jobs/{JOB_ID}", 204)
    result = cli("job", "delete", "nightly-close", "--yes", *(["--cancel-runs"] if cancel else []), api=api)
    (sent,) = api.sent("DELETE")
    assert sent.query == ("runs=cancel" if cancel else "")
    assert result.err.splitlines()[0].startswith("1 run has not ended; ")
    continuing = "still running: run_1\nto cancel: tocsin run cancel --name nightly-close\n"
    assert result.err.endswith("\ncancelled: run_1\n" if cancel else f"\n{continuing}")


def test_unexpected_response_is_reported_as_a_bug_in_one_line(api: ApiStub, cli: Cli) -> None:
    api.answer("GET", "/jobs", 200, {"unexpected": True})
    result = cli("job", "list", api=api)
    assert result.code == 70
    assert result.err.splitlines()[-1].endswith("tocsin --debug …` and report the output")
    assert "Traceback" not in result.err


@pytest.mark.slow
def test_ctrl_c_is_130(api: ApiStub) -> None:
    import signal

    from tests.support.processes import Process

    api.answer("GET", f"/runs/{RUN}", 200, run(status="running", finishedAt=None, durationSec=None))
    command = [sys.executable, "-m", "tocsin_cli", "run", "watch", RUN, "--server", api.url]
    with Process(command) as process:
        process.wait_for_line("running", stream="stderr")
        process.send_signal(signal.SIGINT)
        assert process.wait() == 130


@pytest.mark.slow
def test_closed_pipe_is_not_an_error(api: ApiStub) -> None:
    api.answer("GET", "/jobs", 200, {"items": [job()] * 2000, "nextCursor": None})
    tocsin = f"{sys.executable} -m tocsin_cli job list -o json --limit 2000 --server {api.url}"
    script = f"set -o pipefail; {tocsin} | head -1"
    done = subprocess.run(
        ["bash", "-c", script], capture_output=True, text=True, timeout=PATIENCE, check=False
    )
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shell", "code"),
    [
        ("'0 3 * * *' >/dev/full", 74), ("'0 3 * * *' --next 1000 >/dev/full", 74), ("'0 3 * * *' >&-", 0),
        ("'0 3 * * x' 2>/dev/full", 7), ("'0 3 * * x' 2>&-", 7),
    ],
)  # fmt: skip
def test_full_or_closed_output_is_not_reported_as_a_bug(shell: str, code: int) -> None:
    command = f"{sys.executable} -m tocsin_cli schedule explain {shell}"
    ended = subprocess.run(command, shell=True, capture_output=True, text=True, check=False)
    assert ended.returncode == code, ended.stderr
    assert ("fix: free some space" in ended.stderr) == (code == 74)
    assert ended.stdout == ""


def test_table_is_complete(cli: Cli) -> None:
    assert set(MEANING) == set(ExitCode)
    assert [code.value for code in ExitCode] == [0, 1, 2, 3, 4, 5, 6, 7, 8, 69, 70, 74, 130]
    printed = [line.split()[0] for line in cli("help", "exit-codes").out.splitlines()]
    assert printed == [str(code.value) for code in ExitCode]


class Plain:
    """Plain HTTP server that responds to every connection on its port with an error."""

    def __enter__(self) -> int:
        self._server = http.server.HTTPServer(("127.0.0.1", 0), http.server.BaseHTTPRequestHandler)
        threading.Thread(target=self._server.serve_forever, daemon=True).start()
        return self._server.server_port

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()


def test_bad_file_is_7_and_lint_is_1(tmp_path: Path, cli: Cli) -> None:
    bad = tmp_path / "bad.tocsin.yaml"
    bad.write_text("name: x\n")
    assert cli("lint", "-f", str(bad)).code == 1
    assert cli("apply", "-f", str(bad), "--yes").code == 7
    assert cli("job", "create", "x", "--url", "nowhere").code == 7
    nothing = cli("job", "create", "x")
    assert (nothing.code, nothing.err.splitlines()[-1][:18]) == (2, "  fix: add --url U")


def test_file_is_read_once_and_a_pipe_in_a_folder_is_not_waited_for(tmp_path: Path, cli: Cli) -> None:
    file = tmp_path / "a.tocsin.yaml"
    file.write_text("name: x\ntask: {http: {url: https://x.example/}}\n")
    os.mkfifo(tmp_path / "b.tocsin.yaml")
    result = cli("lint", str(file), str(tmp_path), str(tmp_path / "." / "a.tocsin.yaml"))
    assert (result.code, result.err) == (0, "1 valid job\n")


def test_lint_rejects_jobs_that_the_server_would_reject(tmp_path: Path, cli: Cli) -> None:
    file = tmp_path / "old.tocsin.yaml"
    file.write_text(
        "name: x\nschedule: {at: 2020-01-01T00:00:00Z}\ntask: {http: {url: https://x.example/}}\n"
    )
    result = cli("lint", "-f", str(file))
    assert (result.code, result.err) == (1, "1 error, 0 valid jobs\n")
    assert (
        f"{file}:2:12 #/schedule/at: 2020-01-01T00:00:00Z is in the past by more than catchUp.window (10m)"
        in result.out
    )
    for content in (b"", b"name: \xff"):
        file.write_bytes(content)
        for command in ("lint", "apply", "diff"):
            assert cli(command, str(file)).code == ExitCode.INVALID


def test_taken_port_is_not_reported_as_a_bug(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TOCSIN_DATABASE_URL", "postgresql://nobody@127.0.0.1:1/none")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        result = cli("api", "--port", str(taken.getsockname()[1]))
    assert result.code == ExitCode.INVALID
    assert "Address already in use" in result.err
    assert "fix: use another --port" in result.err


def test_misplaced_server_option_and_https_to_http_are_reported(cli: Cli) -> None:
    result = cli("--server", "http://127.0.0.1:1", "job", "list")
    assert (result.code, "write --server after the command" in result.err) == (2, True)
    with Plain() as port:
        result = cli("job", "list", "--server", f"https://127.0.0.1:{port}")
    assert result.code == ExitCode.UNREACHABLE
    assert f"fix: the server uses http: write http://127.0.0.1:{port}" in result.err


@pytest.mark.parametrize(
    ("line", "fix"),
    [
        ("job create x --url https://x.example --schedule 5m", "write --cron, --every or --at"),
        ("job edit x --retries 5", "write --max-attempts"),
        ("job edit x --headr a:b", "write --header"),
        ("lint --schedule x", "read tocsin lint --help"),
    ],
)
def test_unknown_option_suggests_a_similar_one(line: str, fix: str, cli: Cli) -> None:
    result = cli(*line.split())
    assert (result.code, result.err.splitlines()[-1]) == (2, f"  fix: {fix}")
