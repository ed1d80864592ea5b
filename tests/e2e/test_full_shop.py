"""A Django shop with everything switched on, through a deployment and an aborted one."""

from __future__ import annotations

import re
import sys
from contextlib import ExitStack

import pytest

from tests.support.paths import APPS
from tests.support.patience import PATIENCE, eventually
from tocsin import Client

ENTRIES = "SELECT definition #>> '{task,celery,args,0}', paused FROM jobs WHERE name LIKE 'beat.%' AND deleted_at IS NULL"


@pytest.mark.ci_cases("beatshard.DjangoScheduler")
@pytest.mark.slow
@pytest.mark.parametrize("scheduler", ["beatshard.Scheduler", "beatshard.DjangoScheduler"])
@pytest.mark.long
def test_tasks_keep_their_queues_and_the_schedule_follows_the_live_beats(platform, new_database, scheduler):
    url, is_django = str(platform.client.base_url), "Django" in scheduler
    env = {
        "DJANGO_SETTINGS_MODULE": "full_shop.settings", "PYTHONPATH": str(APPS), "TOCSIN_API_URL": url,
        "SHOP_DATABASE": new_database(migrated=False),
    }  # fmt: skip

    def start(release, command, line, **more):
        process = platform.start(
            [sys.executable, "-m", *command.split()], name=command, SHOP_RELEASE=release, **env, **more
        )
        stack.callback(process.kill)
        process.wait_for_line(line)
        return process

    def deploy(release):
        return [
            start(release, f"celery -A full_shop beat -l INFO -S {scheduler}", "celery_app_registered"),
            start(release, "tocsin_cli worker", "worker_ready", TOCSIN_WORKFLOWS="full_shop.orders"),
        ]

    def entries():
        return dict(platform.database.execute(ENTRIES))

    with ExitStack() as stack, Client(url) as client:
        assert start("1", "django migrate", "Running migrations").wait() == 0
        # This worker also reads `celery`, where a sender without the app would put the tasks.
        celery = start(
            "1",
            "celery -A full_shop worker -l INFO -P solo --without-mingle -Q default,billing,celery",
            "ready",
        )
        first = deploy("1")
        order = client.start_workflow("full_shop.orders.pay", "order-7")
        celery.wait_for_line("invoices-1", skip=3)

        second = deploy("2")
        for process in first:
            process.terminate()
        celery.wait_for_line("report-2")
        (report,) = (job for job in client.jobs() if job.task.get("celery", {}).get("args") == ["report-2"])
        platform.client.post(f"/jobs/{report.job_id}/pause", json={}).raise_for_status()
        # As with django-celery-beat, the row of an entry that a release has removed stays.
        expected = {"invoices-2": False, "report-2": True} | ({"report-1": False} if is_django else {})
        assert entries() == expected

        third = deploy("3")
        celery.wait_for_line("report-3")
        assert "invoices-3" in entries()
        for process in third:
            process.kill() if is_django else process.terminate()
        second[0].wait_for_line("beat_schedule_taken_over")
        eventually(lambda: entries() == expected)
        assert client.job(report.name).schedule == report.schedule

        order.signal("confirm")
        assert order.result(PATIENCE) == "19.80"
        assert client.workflow("order-7-copies").result(PATIENCE) == ["copy of order-7", ""]
        celery.wait_for_line("reminder of order-7")
        assert [task.task for task in client.delayed_tasks(status="sent")] == ["full_shop.tasks.note"]
        queues = set(re.findall(r"ran full_shop.tasks.(\w+) in (\w+)", celery.text()))
        assert queues == {("invoice", "billing"), ("note", "default")}
        assert celery.text().count("in billing: Decimal('9.90')") == 1
