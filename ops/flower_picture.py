"""Regenerate docs/flower.png: Flower's task page with real runs of sample jobs.

    python ops/flower_picture.py

Starts a database, RabbitMQ, the API, a node, a worker and Flower, waits until Flower lists runs of every job, and
takes a screenshot with headless Chromium. Chromium is installed from Debian's packages if it is missing.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import httpx
from PIL import Image

ROOT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT / "tests"))

from platform_e2e.platform import Platform  # noqa: E402
from support.flower import USER, flower_on, found  # noqa: E402
from support.rabbitmq import RabbitNode  # noqa: E402
from support.receiver import Receiver  # noqa: E402
from tocsin.embedded import EmbeddedPostgres  # noqa: E402
from tocsin.store.schema.migrate import upgrade  # noqa: E402

PICTURE = ROOT / "docs/flower.png"
SIZE = (1400, 780)
COLOURS = 64
ROWS = 10  # rows shown on the page
JOBS = {
    "invoices": ("/ok", "3s"),
    "thumbnails": ("/slow?seconds=0.4", "2s"),
    "crm-sync": ("/status/503", "5s"),
    "report-by-mail": ("/slow?seconds=1.2", "4s"),
}


def main() -> None:
    """Start the services and take the screenshot."""
    subprocess.run([ROOT / "ops/services/install.sh", "chromium", "fonts-dejavu-core"], check=True)
    # The worker's column would show this machine's name.
    os.environ["FLOWER_TASKS_COLUMNS"] = "name,uuid,state,kwargs,runtime"
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        database = stack.enter_context(EmbeddedPostgres())
        upgrade(database.url)
        broker = stack.enter_context(RabbitNode(directory / "rabbitmq"))
        receiver = stack.enter_context(Receiver(directory / "requests"))
        platform = stack.enter_context(Platform(database.url, broker.url))
        flower = stack.enter_context(flower_on(broker.url, directory))
        platform.worker()
        platform.node()
        for name, (path, every) in JOBS.items():
            platform.create(
                name, receiver.url + path, schedule={"every": every}, retryPolicy={"maxAttempts": 1}
            )
        platform.wait(lambda: all(found(flower, name) for name in JOBS) and len(found(flower, "http")) > ROWS)
        take(flower.base_url, directory)


def take(address: httpx.URL, directory: Path) -> None:
    """Save a screenshot of the tasks, newest first."""
    page = address.copy_with(path="/tasks", username=USER[0], password=USER[1])
    shot = directory / "page.png"
    command = ["chromium", "--headless=new", "--hide-scrollbars", f"--user-data-dir={directory / 'chromium'}"]
    command += [f"--window-size={SIZE[0]},{SIZE[1]}", "--virtual-time-budget=5000", f"--screenshot={shot}"]
    if os.geteuid() == 0:
        command.append("--no-sandbox")  # Chromium rejects its sandbox as root; the page is our own
    subprocess.run([*command, str(page)], check=True, capture_output=True, timeout=120)
    Image.open(shot).convert("RGB").quantize(COLOURS).save(PICTURE, optimize=True)
    print(f"{PICTURE.relative_to(ROOT)}: {PICTURE.stat().st_size} bytes")


if __name__ == "__main__":
    main()
