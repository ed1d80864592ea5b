"""A real beat of a Django project with Sentry's SDK and a handler that adds an entry."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.beatshard.celery_beat.beat_processes import check_beat_settings, hooked_beat
from tests.beatshard.celery_beat.django.beats import change
from tests.support.ports import reserve_port
from tests.support.scrape import scrape


@pytest.mark.slow
def test_rows_check_in_at_sentry(site: dict[str, str], task: Any, database_url: str, redis_url: str) -> None:
    started = datetime.now(UTC)
    task("nightly", cron="0 4 * * *", last_run_at=started - timedelta(days=2))
    change(lambda m: m.CrontabSchedule.objects.update(timezone="Asia/Tokyo"))
    address = f"127.0.0.1:{reserve_port()}"
    env = {**site, "DJANGO_SETTINGS_MODULE": "django_beat.proj.settings", "TOCSIN_METRICS": address}
    with hooked_beat("beatshard.DjangoScheduler", database_url, redis_url, **env) as beat:
        beat.wait_for_line(r"check-in nightly in_progress 0 4 \* \* \* Asia/Tokyo")
        beat.wait_for_line("check-in hourly in_progress 1 Europe/Berlin")
        beat.wait_for_line("published hooked.added by hooked for acme")
        assert (
            scrape([f"http://{address}"])["tocsin_beat_rows_copied_timestamp_seconds"] > started.timestamp()
        )
        assert beat.terminate() == 0


@pytest.mark.slow
@pytest.mark.usefixtures("task")
def test_settings_work_or_are_named_in_a_warning(site, database_url, private_broker, tmp_path) -> None:
    env = {**site, "DJANGO_SETTINGS_MODULE": "django_beat.proj.settings"}
    check_beat_settings("beatshard.DjangoScheduler", database_url, private_broker, tmp_path, **env)
