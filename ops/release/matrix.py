"""Test the wheel with the oldest or the newest versions of everything that tocsin supports.

    python ops/release/matrix.py oldest|newest [ARGUMENTS OF PYTEST]

The servers come from conda-forge, through micromamba. The wheel is installed outside the checkout, and
first used without the tools of the tests, which could hide a dependency that is not declared. Of the slow tests,
only those marked `gate` run, unless you pass `-m "not long"`.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from tocsin.library_versions import LIBRARIES, requirement_of

ROOT = Path(__file__).resolve().parents[2]
UV = Path(sys.executable).with_name("uv")
# The tests that depend most on the versions of the libraries and the servers.
TESTS = (
    "api/auth", "api/http", "api/openapi", "api/routes", "api/test_dispatch.py", "api/test_fuzz.py",
    "api/test_idempotency.py", "api/test_problem_types.py", "api/test_server.py", "beatshard/celery_beat",
    "beatshard/publishing/test_rabbitmq.py", "cli", "docs", "e2e/test_beat_monitoring.py", "e2e/test_brokers.py", "e2e/test_jobs.py",
    "e2e/test_restore.py", "e2e/test_traces.py", "platform", "tasks/http/test_runner.py", "tasks/messages/test_consumer.py",
    "tasks/workflows",
)  # fmt: skip
# These tests compare pydantic's schemas, Celery's log, and an option for TLS that only newer redis-py has.
ONLY_WITH_PINNED_VERSIONS = (
    "tests/api/openapi/test_specification.py::test_committed_documents_are_up_to_date",
    "tests/tasks/messages/test_consumer.py::test_lost_connection_is_logged_without_a_traceback",
    "tests/platform/security/test_tls.py::test_redis_is_verified_like_the_other_servers",
)


class Versions(NamedTuple):
    """Packages of conda-forge, and uv's options for choosing the dependencies of the wheel."""

    packages: tuple[str, ...]
    resolution: str
    deselected: tuple[str, ...] = ()


MATRIX = {
    # The oldest RabbitMQ is the distribution's.
    "oldest": Versions(
        ("postgresql=14",),
        "--resolution=lowest-direct",
        ONLY_WITH_PINNED_VERSIONS,
    ),
    "newest": Versions(
        ("postgresql=18", "rabbitmq-server=4"),
        "--constraint=constraints.txt",
    ),
}


def _run(*command: str | Path, env: dict[str, str] | None = None) -> None:
    if code := subprocess.run(command, cwd=ROOT, env=env, check=False).returncode:
        sys.exit(code)


def check(versions: Versions, directory: Path, arguments: list[str]) -> None:
    """Install these versions in the directory, use the wheel, and run the tests."""
    conda, venv, pins = directory / "conda", directory / "venv", directory / "pins.txt"
    _run(
        "micromamba", "create", "--quiet", "--yes", "--prefix", conda, "-c", "conda-forge", *versions.packages
    )
    _run(UV, "venv", "--quiet", "--python", sys.executable, venv)
    _run(UV, "build", "--quiet", "--wheel", "--out-dir", directory)
    (wheel,) = directory.glob("*.whl")
    resolve = f"--quiet {versions.resolution} --extra dev --extra otel --no-annotate --no-header"
    compile_pins = [
        str(UV),
        "pip",
        "compile",
        f"--python={venv}",
        *resolve.split(),
        f"--output-file={pins}",
        "pyproject.toml",
    ]
    _run(*compile_pins)
    print(*pins.read_text().split(), flush=True)
    install = (UV, "pip", "install", "--quiet", "--python", venv)
    _run(*install, "--constraint", pins, f"{wheel}[dev]")
    # The client of the smoke test has only the light wheel.
    client = directory / "client"
    _run(UV, "venv", "--quiet", "--python", sys.executable, client)
    _run(UV, "pip", "install", "--quiet", "--python", client, "--constraint", pins, ROOT / "client")
    _run(client / "bin/python", ROOT / "ops/release/smoke.py", venv / "bin/tocsin")

    # The smoke test has used no feature that needs a newer library than the installation does.
    features = directory / "features.txt"
    features.write_text("\n".join(map(requirement_of, LIBRARIES)))
    pins.unlink()
    _run(*compile_pins, "--constraint", features)
    # Overridden, because some tools of the tests declare higher bounds than tocsin.
    _run(*install, "--override", pins, f"{wheel}[test]", "pydantic-ai-slim")
    env = {**os.environ, "TEST_POSTGRES": str(conda / "bin")}
    if (rabbitmq := conda / "lib/rabbitmq/sbin").exists():
        erlang = conda / "lib/erlang/bin"  # conda's own `bin` lacks erl_call
        env |= {
            "TEST_RABBITMQ": str(rabbitmq),
            "PATH": os.pathsep.join([str(conda / "bin"), str(erlang), env["PATH"]]),
        }
    tests = [f"tests/{name}" for name in TESTS]
    tests += [f"--deselect={name}" if "::" in name else f"--ignore={name}" for name in versions.deselected]
    tests.append("-Wdefault")  # other versions of libraries have other deprecations
    _run(
        venv / "bin/python",
        "-m",
        "pytest",
        "-n",
        "3",
        "--dist",
        "loadfile",
        "-m",
        "not long and (gate or not slow)",
        *tests,
        *arguments,
        env=env,
    )


def main() -> None:
    """Check the versions that the command line names."""
    if len(sys.argv) < 2 or sys.argv[1] not in MATRIX:
        sys.exit(f"usage: matrix.py {'|'.join(MATRIX)} [ARGUMENTS OF PYTEST]")
    if not shutil.which("micromamba"):
        sys.exit("micromamba is not on PATH; it installs other versions of PostgreSQL and RabbitMQ")
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # hundreds of processes import the same modules
    with tempfile.TemporaryDirectory(prefix="tocsin-matrix-") as directory:
        check(MATRIX[sys.argv[1]], Path(directory), sys.argv[2:])


if __name__ == "__main__":
    main()
