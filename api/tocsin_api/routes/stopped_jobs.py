"""Warnings about paused and deleted jobs: the runs that continue or are held, and a time that a pause has lost."""

from __future__ import annotations

from collections.abc import Sequence
from uuid import UUID

from sqlalchemy import Connection

from tocsin import schedules
from tocsin.errors import Problem
from tocsin.ids import format_backfill_id
from tocsin.model.backfill import again_command
from tocsin.schedules.values import instant_text
from tocsin.store.edits import stopping
from tocsin.store.jobs import Job, workflow_id_locks
from tocsin.store.jobs.past_runs import was_lost_in_pause
from tocsin.store.shards.transactions import driver

CODES = ("runs_continue", "runs_held", "time_passed_in_pause")


def pause_warnings(conn: Connection, job: Job) -> list[Problem]:
    """Return the live runs of a paused job, or the only time of another one if it has passed in a pause."""
    if job.document["paused"]:
        return run_warnings(conn, [job.job_id]) + _backfill_warnings(conn, job)
    if job.next_run_at is not None or job.document.get("schedule") is None:
        return []
    schedule = schedules.parse(job.document["schedule"])
    if not isinstance(schedule, schedules.AtSchedule) or not was_lost_in_pause(
        conn, job.job_id, schedule.instant
    ):
        return []
    at = instant_text(schedule.instant)
    detail = f"the only time of {job.name}, {at}, passed while it was paused, so it will not run"
    fix = f"run it if it is needed: {again_command(job.name, schedule.instant)}"
    return [Problem(pointer="#/schedule/at", code="time_passed_in_pause", detail=detail, fix=fix)]


def _backfill_warnings(conn: Connection, job: Job) -> list[Problem]:
    return [
        Problem(
            pointer="#/paused",
            code="runs_held",
            detail=f"backfill {backfill} of {job.name} is held until the job is resumed",
            fix=f"to drop it: tocsin backfill cancel {backfill}",
        )
        for backfill in map(format_backfill_id, stopping.held_backfills(driver(conn), job.job_id))
    ]


def run_warnings(conn: Connection, job_ids: Sequence[UUID]) -> list[Problem]:
    """Return the warnings about the live runs of paused or deleted jobs."""
    warnings = []
    for name, held, continuing, oldest in stopping.unfinished(driver(conn), job_ids) if job_ids else ():
        if continuing:
            run_ids = ", ".join([*map(str, oldest), *(["…"] if continuing > len(oldest) else [])])
            detail = f"{_runs_of(continuing, name)} still running: {run_ids}"
            fix = f"to cancel all unfinished runs: tocsin run cancel --name {name}"
            warnings.append(Problem(pointer="#", code="runs_continue", detail=detail, fix=fix))
        if held:
            detail = f"{_runs_of(held, name)} held until the job is resumed"
            fix = f"to drop the held runs: tocsin run cancel --name {name} --cause job_paused"
            warnings.append(Problem(pointer="#/paused", code="runs_held", detail=detail, fix=fix))
    return warnings


def deletion_warnings(conn: Connection, job_ids: Sequence[UUID]) -> list[Problem]:
    """Return the warnings about the live runs of deleted jobs, and about the IDs that workflows have lost."""
    warnings = run_warnings(conn, job_ids)
    for job in workflow_id_locks.started_jobs(conn, job_ids) if warnings else ():
        if live := workflow_id_locks.live_run(conn, job.job_id):
            detail = (
                f"the ID {job.name} no longer selects its workflow, and a start with it creates a second one"
            )
            fix = f"send messages to {live}, or end it with `tocsin workflow cancel {live}`"
            warnings.append(Problem(pointer="#", code="runs_continue", detail=detail, fix=fix))
    return warnings


def _runs_of(count: int, name: str) -> str:
    return f"1 run of {name} is" if count == 1 else f"{count} runs of {name} are"
