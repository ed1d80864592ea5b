"""Time zones of jobs, so that every command shows a run in the same zone."""

from __future__ import annotations

from functools import cache

from tocsin_cli.client import Client, job_path
from tocsin_cli.failures import Failure
from tocsin_cli.options import TimeMode
from tocsin_cli.views.jobs import zone_name
from tocsin_cli.views.times import Clock


def run_clock(client: Client, mode: TimeMode) -> Clock:
    """Return a clock that reads each job once, when it first shows one of its runs."""

    @cache
    def zone_of_job(job_id: str) -> str | None:
        try:
            return zone_name(client.get(job_path(job_id)))
        except Failure:  # a job that is deleted or unreachable must not hide its runs
            return None

    return Clock(mode=mode, now=client.now, zone_of_job=zone_of_job)
