"""Celery app of a team, run in a container: `shop.py send COUNT FIRST LAST` and `shop.py collect`.

`send` spreads delayed tasks over the epoch seconds FIRST to LAST. `collect` empties their queue and prints the IDs.
"""

from __future__ import annotations

import os
import sys
from datetime import UTC, datetime

from celery import Celery

from tocsin_tasks import delay

app = Celery("shop", broker=os.environ["TOCSIN_BROKER_URL"])
app.conf.update(task_default_queue="shop", broker_transport_options={"confirm_publish": True})
delay(app, after=0)


def send(count: int, first: float, last: float) -> None:
    for number in range(count):
        eta = datetime.fromtimestamp(first + (last - first) * number / count, UTC)
        app.send_task("remind", task_id=f"task-{number}", eta=eta)


def collect() -> None:
    with app.connection_for_read() as connection:
        while message := connection.default_channel.basic_get("shop", no_ack=True):
            print(message.headers["id"])


if __name__ == "__main__":
    if sys.argv[1] == "send":
        send(int(sys.argv[2]), float(sys.argv[3]), float(sys.argv[4]))
    else:
        collect()
