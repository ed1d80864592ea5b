"""`tocsin compare` for the entries of `beat_schedule`."""

from __future__ import annotations

import json
from datetime import datetime
from itertools import pairwise

import pytest
from celery import Celery
from celery.beat import Scheduler
from celery.schedules import crontab

from tocsin_cli.main import run

app = Celery("shop", broker="memory://", set_as_current=False)
app.conf.update(timezone="Europe/Berlin", result_expires=None)
COMMAND = ["compare", "-A", f"{__name__}:app", "-S", "celery.beat:Scheduler"]
EQUAL = {
    "nightly": {"task": "shop.close", "schedule": crontab(minute=15, hour=4, day_of_week="mon-fri")},
    "often": {"task": "shop.poll", "schedule": 90},
}


class OwnScheduler(Scheduler):  # type: ignore[misc]
    """Scheduler class of the project."""


def test_equal_entries_are_listed_with_their_times(capsys: pytest.CaptureFixture[str]) -> None:
    app.conf.beat_schedule = EQUAL
    assert run([*COMMAND, "-o", "json"]) == 0
    nightly, often = json.loads(capsys.readouterr().out)
    assert (nightly["celery"], often["celery"]) == (nightly["tocsin"], often["tocsin"])
    assert [at[11:19] for at in nightly["celery"]] == ["04:15:00"] * 3
    assert [(b - a).seconds for a, b in pairwise(map(datetime.fromisoformat, often["celery"]))] == [90, 90]
    assert run([*COMMAND[:3], "-S", f"{__name__}:OwnScheduler"]) == 1
    printed = capsys.readouterr()
    assert printed.out.count("04:15:00") == 6
    assert "runs only if you start beat with -S beatshard.LeaseScheduler" in printed.err


def test_comparison_reports_every_difference(capsys: pytest.CaptureFixture[str]) -> None:
    app.conf.beat_schedule = {
        **EQUAL,
        "fast": {"task": "shop.poll", "schedule": 0.5},
        "described": {"task": "shop.poll", "schedule": 60, "description": "not a key of Celery"},
        "repeated hour": {"task": "shop.close", "schedule": crontab(minute="*/15", hour=2)},
    }
    assert run([*COMMAND, "-o", "json"]) == 1
    report = {item["entry"]: " ".join(item["differences"]) for item in json.loads(capsys.readouterr().out)}
    assert (report["nightly"], report["often"]) == ("", "")
    assert report["fast"].startswith("tocsin refuses it: it runs every 0.5 s")
    assert report["described"].startswith("celery beat fails with TypeError")
    assert report["repeated hour"].startswith("at a clock change, only ")


def test_comparison_names_another_app_without_the_hook(capsys, monkeypatch) -> None:
    app.conf.beat_schedule = EQUAL
    monkeypatch.setattr(app, "_tocsin_delay", None, raising=False)  # the hook would outlast the test
    monkeypatch.setitem(globals(), "reports", Celery("reports", set_as_current=False))
    assert run(COMMAND) == 0
    printed = capsys.readouterr().err
    assert f"{__name__}.reports is another Celery object, and its tasks bypass tocsin" in printed
    assert f"{__name__}.app " not in printed
