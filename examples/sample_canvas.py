"""Durable Celery canvas: tocsin orchestrates your app's tasks, so the canvas outlives workers, brokers and client.

tocsin dev                                       # prints TOCSIN_BROKER_URL with --verbose
celery -A sample_canvas worker                   # in examples/, with the same TOCSIN_BROKER_URL
python sample_canvas.py                          # starts the chord; tocsin workflow get report
"""

import os

from celery import Celery, chord

import tocsin_track
from tocsin import durable

# The app has the module's name because Celery derives task names from the app when this file runs as a script.
app = tocsin_track.track(Celery("sample_canvas", broker=os.environ.get("TOCSIN_BROKER_URL")))
app.conf.update(task_default_queue="samples", task_ignore_result=True)


@app.task
def count(number: int) -> int:
    """Square a number, as a task of the chord's header."""
    return number * number


@app.task
def total(numbers: list[int]) -> int:
    """Sum all results of the header, as the chord's body."""
    return sum(numbers)


if __name__ == "__main__":
    header = [count.s(number).set(queue="samples") for number in range(100)]
    print(durable(chord(header, total.s().set(queue="samples"))).start("report"))
