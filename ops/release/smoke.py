"""First minutes of a user: `tocsin dev`, an HTTP job and a workflow.

    python ops/release/smoke.py [COMMAND]

COMMAND is the path of `tocsin`, by default that of the installation that runs this file.
"""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tocsin import Client

TOCSIN = sys.argv[1] if sys.argv[1:] else str(Path(sys.executable).with_name("tocsin"))
TIMEOUT = 120.0  # seconds for each step


def _wait_for_api(dev: subprocess.Popen[bytes], log: Path) -> str:
    """Return the address of the API when the server has reported that it is ready."""
    deadline = time.monotonic() + TIMEOUT
    while dev.poll() is None and time.monotonic() < deadline:
        for line in log.read_text().splitlines(keepends=True):
            if '"event": "ready"' in line and line.endswith("\n"):
                return str(json.loads(line)["api"])
        time.sleep(0.2)
    raise SystemExit(f"tocsin dev did not start:\n{log.read_text()}")


def _use(api: str, directory: str) -> None:
    command = [TOCSIN, "job", "run", "hello", "--wait", "--server", api]
    subprocess.run(command, cwd=directory, timeout=TIMEOUT, check=True)
    with Client(api) as client:
        order = client.start_workflow("sample_workflows.order", "tea", 250)
        order.signal("shipped_by", "bicycle")
        print(f"the workflow returned {order.result(timeout=TIMEOUT)!r}")


def main() -> None:
    """Start the server in an empty directory, use it and stop it; exit with an error if a step fails."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = str(probe.getsockname()[1])
    with tempfile.TemporaryDirectory() as directory, (Path(directory) / "dev.log").open("w") as log:
        command = [TOCSIN, "dev", "--port", port, "--log-format", "json"]
        with subprocess.Popen(command, cwd=directory, stdout=log, stderr=log) as dev:
            try:
                _use(_wait_for_api(dev, Path(log.name)), directory)
            finally:
                dev.terminate()
    print(f"Python {sys.version.split()[0]}: tocsin dev ended with exit code {dev.returncode}")
    sys.exit(dev.returncode)


if __name__ == "__main__":
    main()
