"""Random sequences of what users and operators do, compared with a reference model after every step."""

from __future__ import annotations

import hashlib
import sys
from collections import Counter
from collections.abc import Callable
from datetime import datetime
from functools import partial
from types import SimpleNamespace
from typing import Any, ClassVar
from uuid import UUID

import pytest
from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from tests.e2e.combined import alphabet, reference
from tests.e2e.combined.deployment import MINUTE, SECOND, START, WORKFLOW, Deployment, inputs_of
from tests.e2e.combined.reference import ENDED, Calendar, Job, Model
from tocsin.model import job_advice

NAMES = ("a", "b", "c")
SLOT = 6 * reference.HOUR
STATUSES = {
    "upstream": "scheduled",
    "due": "scheduled",
    "permitted": "scheduled",
    "retry": "scheduled",
    "recalled": "scheduled",
    "held": "scheduled",
    "overlap": "waiting",
    "permit": "waiting",
}
REPEATS = {"none": ("skipped",), "failed": ("skipped", "failed", "cancelled"), "all": ENDED}
CREATIONS = {
    "/jobs": lambda job: job,
    "/jobs/bulk": lambda job: {"items": [job]},
    "/jobs/apply": lambda job: {"jobs": [{"job": job}]},
}
names = st.sampled_from(NAMES)
upstreams = st.sampled_from((["a"], ["b"], ["a", "b"], []))
behaviours = st.sampled_from(("succeed", "fail", "hang", "flaky", "fail", "succeed"))
_times = st.sampled_from(
    [((0, 6, 12, 18), 1), ((0, 12), 1), ((6, 18), 1), ((0,), 1), ((12,), 1), ((6,), 2), ((0,), 3)]
)
closed_days = st.sampled_from([(), (), (1,), (2,), (3,), (2, 3), (4,)])
shifts = st.sampled_from([None, "next", "previous"])
calendars = st.builds(
    lambda times, closed, shift: Calendar(*times, closed, shift), _times, closed_days, shifts
)
overlaps = st.sampled_from(("allow", "skip", "queue", "queue_one", "cancel_running", "limit"))
writers = st.sampled_from(("patch", "apply"))
job_fields = st.fixed_dictionaries(
    {
        "calendar": calendars,
        "after": upstreams,
        "when": st.sampled_from(("success", "ended")),
        "overlap": overlaps,
        "catch_up": st.sampled_from(("latest", "all", "none")),
        "window": st.sampled_from((2 * reference.HOUR, 60)),
        "jitter": st.sampled_from((0, reference.HOUR, 0)),
        "kind": st.sampled_from(("http", "workflow", "http")),
        "has_levels": st.sampled_from((True, False)),
        "notifies": st.sampled_from((True, False, False)),
        "behaviour": behaviours,
    }
)


def time_of(seconds: int) -> datetime:
    return START + seconds * SECOND


def seconds_of(time: datetime | None) -> int | None:
    return None if time is None else (time - START) // SECOND


def schedule_of(calendar: Calendar, jitter: int) -> dict[str, Any]:
    closed = {"dates": [f"2027-03-0{day}" for day in calendar.closed], "shift": calendar.shift or None}
    days = "*" if calendar.step == 1 else f"1-31/{calendar.step}"
    return {
        "cron": f"0 {','.join(map(str, calendar.hours))} {days} * *",
        "except": closed if calendar.closed else None,
        "jitterSec": jitter,
    }


def admission_of(overlap: str, kind: str) -> dict[str, Any]:
    """Return the fields of a job in the model; a workflow cannot be replaced."""
    if overlap == "limit":
        return {"overlap": "allow", "is_limited": True}
    return {
        "overlap": "skip" if (overlap, kind) == ("cancel_running", "workflow") else overlap,
        "is_limited": False,
    }


def document_of(job: Job) -> dict[str, Any]:
    http = {"http": {"url": f"http://{job.name}.example.com/"}}
    return {
        "name": job.name,
        "schedule": schedule_of(job.calendar, job.jitter),
        "task": WORKFLOW if job.kind == "workflow" else http,
        "after": after_of(job, job.after),
        "concurrency": {"key": "db", "max": 1, "overlap": "queue"}
        if job.is_limited
        else {"overlap": job.overlap}
        | ({"queueLimit": reference.QUEUE_LIMIT} if job.overlap == "queue" else {}),
        "catchUp": {"mode": job.catch_up, "windowSec": job.window},
        "retryPolicy": {"maxAttempts": job.max_attempts},
        "pool": job.pool,
        "paused": job.paused,
        "serviceLevel": {"startWithin": "3h", "succeedWithin": "9h"} if job.has_levels else None,
        "notify": {"to": "alerts", "on": ["failure", "missed", "recovery"]} if job.notifies else None,
    }


def patch_of(old: Any, new: Any) -> Any:
    """Return the merge patch that turns one document into the other."""
    if not (isinstance(old, dict) and isinstance(new, dict)):
        return new
    return {key: patch_of(old.get(key), new.get(key)) for key in old | new if old.get(key) != new.get(key)}


def delay_of(job_id: UUID, at: int, jitter: int) -> float:
    """Return the jitter of a time by the formula of the manual."""
    text = f"{job_id}:{int(time_of(at).timestamp()) * 10**6}"
    return jitter * int(hashlib.md5(text.encode()).hexdigest()[:8], 16) / 2**32


def after_of(job: Job, upstream: list[str]) -> dict[str, Any] | None:
    return {"jobs": upstream, "when": job.when, "waitSec": reference.WAIT} if upstream else None


class Sequence(RuleBasedStateMachine):
    """Three jobs, of which each may run after the ones before it. Steps are two minutes apart."""

    fixed_fields: ClassVar[dict[str, Any]] = {}

    def __init__(self, tocsin: Deployment, steps: Counter[str]) -> None:
        super().__init__()
        self.tocsin, self.steps, self.slot = tocsin, steps, -SLOT
        tocsin.reset()
        self.model = Model(seconds_of(tocsin.clock.now))

    def _begin(self, step: str, at: int | None = None) -> None:
        self.steps[step] += 1
        self.is_settled = False
        self.model.now = self.model.now + 120 if at is None else at
        self.tocsin.clock.set(time_of(self.model.now))

    def _job(self, name: str) -> Job | None:
        return None if self.model.jobs[name].deleted else self.model.jobs[name]

    @initialize(jobs=st.tuples(job_fields, job_fields, job_fields), routes=st.permutations(list(CREATIONS)))
    def create(self, jobs: Any, routes: list[str]) -> None:
        self.steps["sequence"] += 1
        self.tocsin.channel("alerts")
        for name, job_draw, route in zip(NAMES, jobs, routes, strict=True):
            self._begin("job")
            drawn = job_draw | self.fixed_fields
            fields = (
                drawn | admission_of(drawn["overlap"], drawn["kind"]) | {"pool": "default", "max_attempts": 3}
            )
            fields["after"] = [other for other in drawn["after"] if other < name]
            job = self.model.jobs[name] = Job(self.model.now, name=name, **fields)
            self.tocsin.serve(name, job.behaviour)
            self.tocsin.request("POST", route, CREATIONS[route](document_of(job)))
            job.delay = partial(delay_of, UUID(self.tocsin.on(name, "GET")["jobId"].removeprefix("job_")))

    def _edit(self, job: Job, writer: str, **fields: Any) -> set[str]:
        """Change fields of a job, and return the codes of the response's warnings."""
        if all(getattr(job, name) == value for name, value in fields.items()):
            return set()
        self._begin(f"edit of {next(iter(fields))}")
        old = document_of(job)
        self.model.change(job, **fields)
        if writer == "patch":
            response = self.tocsin.on(job.name, "PATCH", body=patch_of(old, document_of(job)))
        else:
            response = self.tocsin.apply(document_of(job))
        return {warning["code"] for warning in response.get("warnings", ())}

    def _wait_for_jitter(self) -> None:
        """Let the node fire the times that wait for their jitter, as it does without an outage."""
        now = self.model.now
        for due in sorted({job.due(at) for job in self.model.jobs.values() for at in job.pending(now)}):
            if due > self.model.now:
                self._begin("jitter", int(due) + 1)
                self.agree()

    def _pass(self, slots: int, step: str) -> None:
        oldest = self.slot + slots * SLOT + reference.HOUR - reference.RETENTION
        if any(job.backfill and job.backfill[0] < oldest for job in self.model.jobs.values()):
            return  # the model has no runs for times that are older than the history
        if step == "slot":
            self._wait_for_jitter()
        self.slot += slots * SLOT
        if self.model.halted and self.slot - self.model.windows[-1][0] > 4 * SLOT:
            self._maintain(False)
        self._begin(step, self.slot + 1)

    @rule(slots=st.integers(1, 3))
    def let_time_pass(self, slots: int) -> None:
        for _ in range(slots - 1):
            self._pass(1, "slot")
            self.agree()
        self._pass(1, "slot")

    @rule()
    def advance(self) -> None:  # Hypothesis prefers the first rule by name that has no arguments
        self._pass(1, "slot")

    @rule(slots=st.integers(2, 3))
    def outage(self, slots: int) -> None:
        self._pass(slots, "outage")

    @rule(name=names, behaviour=behaviours)
    def target_changes(self, name: str, behaviour: str) -> None:
        self._begin("behaviour")
        self.model.jobs[name].behaviour = self.tocsin.behaviour[name] = behaviour

    @rule()
    def worker_comes_or_goes(self) -> None:
        self._begin("worker")
        self.model.has_worker = self.tocsin.has_worker = not self.model.has_worker

    @rule()
    def maintenance(self) -> None:
        self._maintain(not self.model.halted)

    def _maintain(self, on: bool) -> None:
        self._begin("maintenance")
        self.tocsin.set_maintenance(on)
        self.model.set_maintenance(on)

    @rule(name=names, calendar=calendars, writer=writers)
    def edit_schedule(self, name: str, calendar: Calendar, writer: str) -> None:
        if (job := self._job(name)) and calendar.key != job.calendar.key and not job.backfill:
            self._edit(job, writer, calendar=calendar)

    @rule(closed=closed_days, shift=shifts, writer=writers)
    def edit_exclusions(self, closed: tuple[int, ...], shift: str | None, writer: str) -> None:
        """Edit the job with the fewest times, whose shifted days are least likely to be merged with others."""
        job = max(self.model.jobs.values(), key=lambda job: job.calendar.step)
        old, new = job.calendar, Calendar(job.calendar.hours, job.calendar.step, closed, shift)
        if not job.deleted and new.key != old.key and not job.backfill:
            codes = self._edit(job, writer, calendar=new) - {"shifted_into_past", "overlaps_itself"}
            codes -= set(job_advice.CODES)  # about other fields; see `tests/guards/test_job_fields.py`
            codes -= {"runs_continue", "runs_held"}  # any edit of a paused job names its live runs
            self.steps.update(codes)
            assert codes == self.model.shift_warnings(job, old)

    @rule(name=st.sampled_from(NAMES[1:]), upstream=upstreams, writer=writers)
    def edit_after(self, name: str, upstream: list[str], writer: str) -> None:
        if job := self._job(name):
            self._edit(job, writer, after=[other for other in upstream if other < name])

    @rule(name=names, overlap=overlaps, writer=writers)
    def edit_concurrency(self, name: str, overlap: str, writer: str) -> None:
        if job := self._job(name):
            self._edit(job, writer, **admission_of(overlap, job.kind))

    @rule(name=names, field=st.sampled_from(("pool", "kind", "max_attempts")), writer=writers)
    def edit_execution(self, name: str, field: str, writer: str) -> None:
        values = {"pool": {"default", "nobody"}, "kind": {"http", "workflow"}, "max_attempts": {1, 3}}[field]
        if (job := self._job(name)) and (field, job.overlap) != ("kind", "cancel_running"):
            self._edit(job, writer, **{field: (values - {getattr(job, field)}).pop()})

    @rule(name=names, in_batch=st.booleans())
    def pause_or_resume(self, name: str, in_batch: bool) -> None:
        if job := self._job(name):
            self._begin("pause")
            action = "resume" if job.paused else "pause"
            if in_batch:
                self.tocsin.request("POST", "/jobs/batch", {"action": action, "jobs": [name]})
            else:
                self.tocsin.on(name, "POST", f"/{action}")
            self.model.change(job, paused=not job.paused)
            self.steps["held run"] += sum(run.job is job for run in self.model.runs("held"))

    def _stoppable_runs(self) -> list[reference.Run]:
        return [run for run in self._live_runs() if run.is_stoppable()]

    @precondition(_stoppable_runs)
    @rule(number=st.integers(0, 5))
    def pause_or_resume_with_waiting_runs(self, number: int) -> None:
        runs = self._stoppable_runs()
        self.pause_or_resume(runs[number % len(runs)].job.name, in_batch=False)

    @precondition(lambda self: self.slot > SLOT and not any(job.deleted for job in self.model.jobs.values()))
    @rule(name=names)
    def delete(self, name: str) -> None:
        self._begin("delete")
        self.tocsin.on(name, "DELETE", force="true")
        self.model.change(self.model.jobs[name], deleted=True)

    def _live_runs(self) -> list[reference.Run]:
        return [run for run in self.model.runs(*STATUSES, *reference.ACTIVE) if not run.job.deleted]

    def _failures(self) -> list[reference.Run]:
        return [run for run in self.model.failures() if not run.job.deleted]

    @precondition(_live_runs)
    @rule(number=st.integers(0, 5), in_batch=st.booleans())
    def cancel(self, number: int, in_batch: bool) -> None:
        self._begin("cancel")
        run = (live := self._live_runs())[number % len(live)]
        run_id = self.tocsin.newest_run_id(run.job.name, time_of(run.at))
        has_history = run.continues or run.state not in ("upstream", "overlap", "permit", "held")
        if run.kind == "workflow" and has_history:  # the simulated code reads no cancellation
            self.tocsin.request("POST", f"/workflows/{run_id}/terminate")
        elif in_batch:
            self.tocsin.request("POST", "/runs/batch", {"action": "cancel", "runs": [run_id]})
        else:
            self.tocsin.request("POST", f"/runs/{run_id}/cancel")
        self.model.cancel(run)

    def _startable_runs(self) -> list[reference.Run]:
        runs = [run for run in self.model.runs("retry") if run.retry_at > self.model.now + 120]
        runs += [run for run in self.model.runs("upstream") if not run.job.paused]
        return [run for run in runs if not run.job.deleted]

    @precondition(_startable_runs)
    @rule(number=st.integers(0, 5))
    def start_now(self, number: int) -> None:
        run = (runs := self._startable_runs())[number % len(runs)]
        self._begin(f"start now from {run.state}")
        self.tocsin.request(
            "POST", f"/runs/{self.tocsin.newest_run_id(run.job.name, time_of(run.at))}/start-now"
        )
        self.model.start_now(run)

    @precondition(_failures)
    @rule(number=st.integers(0, 5))
    def dismiss(self, number: int) -> None:
        self._begin("dismiss")
        run = (failed := self._failures())[number % len(failed)]
        run_id = self.tocsin.newest_run_id(run.job.name, time_of(run.at))
        self.tocsin.request("POST", "/dead-letters/discard", {"runIds": [run_id]})
        run.last.is_dismissed = True

    @precondition(_failures)
    @rule(
        number=st.integers(0, 5),
        count=st.sampled_from((1, 4)),
        behaviour=behaviours,
        how=st.sampled_from(("redrive", "continue", "reset")),
    )
    def repair(self, number: int, count: int, behaviour: str, how: str) -> None:
        """Repair failures of one job together; only workflows can be continued."""
        failed = self._failures()
        job = failed[number % len(failed)].job
        self._begin("redrive")
        job.behaviour = self.tocsin.behaviour[job.name] = behaviour
        for run in [run for run in failed[number % len(failed) :] if run.job is job][:count]:
            if how != "redrive" and run.kind == job.kind == "workflow":
                self._begin(how, self.model.now + 1)
                self.tocsin.repair(job.name, time_of(run.at), how)
                self.model.request(job, run.at, "repair")
            else:
                self.tocsin.redrive(job.name, time_of(run.at))
                self.model.request(job, run.at, "redrive")

    @rule(name=names, count=st.integers(1, 4), behaviour=behaviours)
    def correct_and_backfill(self, name: str, count: int, behaviour: str) -> None:
        self.target_changes(name, behaviour)
        self.agree()
        self.backfill(name, 0, count, "failed")

    @rule(name=names, back=st.integers(0, 3), count=st.integers(1, 4), again=st.sampled_from(list(REPEATS)))
    def backfill(self, name: str, back: int, count: int, again: str) -> None:
        job, now = self._job(name), self.model.now
        if job is None or job.backfill or job.filling or job.pending(now):
            return
        times = [at for at in job.calendar.times if now - 6 * SLOT < at <= now]
        if times := times[: max(len(times) - back, 1)][-count:]:
            self._begin("backfill")
            self.tocsin.backfill(name, time_of(times[0]), time_of(times[-1]), again=again, max=1)
            job.backfill, job.repeats, job.backfill_began = times, REPEATS[again], self.model.now
            job.holds_backfill = False  # it was requested during the pause

    @rule(name=names, back=st.integers(0, 3), behaviour=behaviours)
    def run_a_time_again(self, name: str, back: int, behaviour: str) -> None:
        job, now = self._job(name), self.model.now
        if job is None or job.pending(now):
            return
        times = [at for at in job.calendar.times if now - 6 * SLOT < at <= now and job.gap(at) != "excluded"]
        if times := [at for at in times if at not in job.runs or job.runs[at].state in ENDED]:
            self._begin("run again")
            at = times[max(len(times) - 1 - back, 0)]
            job.behaviour = self.tocsin.behaviour[name] = behaviour
            self.tocsin.run_for(name, time_of(at), again=True)
            self.model.request(job, at, "manual")

    @precondition(lambda self: self.slot >= 8 * SLOT)
    @rule()
    def retention(self) -> None:
        self._begin("retention")
        self.tocsin.retain()
        self.model.retain()

    @invariant()
    def agree(self) -> None:
        if self.is_settled:  # the rule did not apply
            return
        self.is_settled = True
        self.tocsin.settle()
        self.model.settle()
        if any(job.notifies for job in self.model.jobs.values()):
            self.tocsin.notify()
        self.compare_runs()
        self.compare_notices()

    def compare_runs(self) -> None:
        stored = self.tocsin.db.execute(
            "SELECT name, coalesce(stands_for, scheduled_at), status FROM runs r JOIN jobs j USING (job_id)"
            " WHERE name <> 'alerts' ORDER BY r.created_at"
        )
        assert {(name, seconds_of(at)): status for name, at, status in stored} == {
            (job.name, at): STATUSES.get(run.state, run.state)
            for job in self.model.jobs.values()
            for at, run in job.runs.items()
        }
        listed = self.tocsin.db.execute(
            "SELECT name, coalesce(stands_for, scheduled_at) FROM dead_runs JOIN runs USING (job_id, scheduled_at)"
            " JOIN jobs USING (job_id)"
        )
        assert sorted((name, seconds_of(at)) for name, at in listed) == sorted(
            (run.job.name, run.at) for run in self.model.failures()
        )
        calls = [
            (
                call.job_name,
                seconds_of(call.scheduled_at),
                {name: seconds_of(at) for name, at in inputs_of(call).items()},
            )
            for call in self.tocsin.calls
        ]
        assert sorted(calls, key=lambda call: call[:2]) == sorted(self.model.calls, key=lambda call: call[:2])

    def compare_notices(self) -> None:
        """Each key is opened once and closed at most once; an open one has a cause. Damping may hold a new one back."""
        if self.tocsin.open_causes() - self._causes():
            # Damping may have held the report of an ended problem until the last round. Its close follows.
            self.tocsin.notify()
        assert self.tocsin.open_causes() <= self._causes()

    def _causes(self) -> set[str]:
        return {cause for _, cause in self.model.incidents}

    def compare_levels(self, job: Job) -> None:
        verdicts = [
            [kept for (_, of), kept in job.verdicts.items() if of == level and kept is not None]
            for level in reference.LEVELS
        ]
        counts = {
            item["level"]: (item["checked"], item["breached"]) for item in self.tocsin.levels_of(job.name)
        }
        assert [counts.get(level, (0, 0)) for level in reference.LEVELS] == [
            (len(kept), kept.count(False)) for kept in verdicts
        ]

    def compare_why(self, job: Job) -> None:
        for at in sorted({*job.runs, *job.gaps})[-6:]:
            if at > self.model.now - reference.RETENTION:
                self.steps["why"] += 1
                answer = self.tocsin.why(job.name, time_of(at))
                assert answer["code"] in self.model.why(job, at), (job.name, at, answer)

    def compare_at_the_end(self) -> None:
        self.tocsin.clock.advance(10 * MINUTE)
        self.tocsin.notify()
        assert self.tocsin.open_causes() == self._causes()
        for job in self.model.jobs.values():
            self.compare_why(job)
            if not job.deleted:
                self.compare_levels(job)

    def teardown(self) -> None:
        if self.model.jobs and sys.exception() is None:
            self.compare_at_the_end()


class FailingWorkflows(Sequence):
    """Sequence whose jobs begin as failing workflows. Among other jobs, 300 sequences may have no reset."""

    fixed_fields: ClassVar[dict[str, Any]] = {"kind": "workflow", "behaviour": "fail"}


def check(tocsin: Deployment, number: int, sequences: int, kind: type[Sequence] = Sequence) -> Counter[str]:
    steps: Counter[str] = Counter()
    options = settings(
        max_examples=sequences,
        stateful_step_count=22,
        database=None,
        deadline=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    run_state_machine_as_test(seed(number)(lambda: kind(tocsin, steps)), settings=options)
    return steps


@pytest.fixture(autouse=True)
def _same_job_ids(monkeypatch: pytest.MonkeyPatch) -> None:
    """The jitter depends on a job's ID, and Hypothesis needs the same behaviour for the same steps."""
    monkeypatch.setattr("tocsin.ids.os", SimpleNamespace(urandom=bytes))


@pytest.mark.slow
def test_five_sequences_agree_with_the_model(tocsin: Deployment) -> None:
    assert check(tocsin, 21, 5)["sequence"] >= 5


@pytest.mark.slow
def test_backlog_under_skip_agrees_with_the_model(tocsin: Deployment) -> None:
    """Few random sequences have a late run that outlasts the period while other runs wait."""
    fields = {
        "calendar": Calendar((0, 6, 12, 18), 1, (), None), "after": [], "when": "success", "overlap": "skip",
        "catch_up": "all", "window": 60, "jitter": 0, "kind": "http", "has_levels": True, "notifies": False,
        "behaviour": "hang",
    }  # fmt: skip
    sequence = Sequence(tocsin, Counter())
    sequence.create(
        [fields, fields | {"kind": "workflow"}, fields | {"jitter": reference.HOUR}], list(CREATIONS)
    )
    for step in (partial(sequence.outage, 4), sequence.advance):
        step()
        sequence.agree()
    for name in NAMES:
        sequence.target_changes(name, "succeed")
        sequence.agree()
    assert tocsin.statuses("a") == ["succeeded", "skipped", "succeeded", "succeeded", "skipped"]
    sequence.teardown()


@pytest.mark.slow
def test_day_merged_into_the_past_agrees_with_the_model(tocsin: Deployment) -> None:
    """The run of 1 March moves from the next day to 28 February, which has a time of its own."""
    fields = {
        "calendar": Calendar((0,), 3, (1,), "next"), "after": [], "when": "success", "overlap": "allow",
        "catch_up": "all", "window": 60, "jitter": 0, "kind": "http", "has_levels": False, "notifies": False,
        "behaviour": "succeed",
    }  # fmt: skip
    steps: Counter[str] = Counter()
    sequence = Sequence(tocsin, steps)
    sequence.create([fields] * 3, list(CREATIONS))
    for step in (sequence.advance, partial(sequence.edit_exclusions, (1,), "previous", "apply")):
        step()
        sequence.agree()
    assert steps["shifted_day_lost"] == 1
    sequence.teardown()


WORKFLOW_JOB = {
    "calendar": Calendar((0, 6, 12, 18), 1, (2,), "next"), "after": [], "when": "success", "overlap": "allow",
    "catch_up": "none", "window": 60, "jitter": 0, "kind": "workflow", "has_levels": False, "notifies": True,
    "behaviour": "fail",
}  # fmt: skip


def follow(sequence: Sequence, steps: list[Callable[[], None]]) -> None:
    sequence.create([WORKFLOW_JOB] * 3, list(CREATIONS))
    for step in steps:
        step()
        sequence.agree()
    sequence.teardown()


@pytest.mark.slow
def test_redriven_workflow_that_has_not_begun_follows_an_edit_of_the_kind(tocsin: Deployment) -> None:
    sequence = Sequence(tocsin, Counter())
    redrive = partial(sequence.repair, 0, 1, "fail", "redrive")
    edit = partial(sequence.edit_execution, "a", "kind", "apply")
    follow(sequence, [sequence.advance, sequence.maintenance, redrive, edit, sequence.maintenance])
    assert sequence.model.jobs["a"].runs[0].kind == "http"


@pytest.mark.slow
def test_redrive_of_a_failed_repair_follows_an_edit_of_the_kind(tocsin: Deployment) -> None:
    sequence = Sequence(tocsin, Counter())
    steps = [
        sequence.advance,
        partial(sequence.repair, 0, 1, "fail", "continue"),
        partial(sequence.edit_execution, "a", "kind", "patch"),
        partial(sequence.repair, 0, 1, "flaky", "redrive"),
    ]
    follow(sequence, steps)
    assert tocsin.statuses("a") == ["failed", "scheduled"]  # only an HTTP call is flaky


@pytest.mark.slow
def test_redriven_workflow_keeps_its_turn_after_an_edit_of_the_limit(tocsin: Deployment) -> None:
    sequence = Sequence(tocsin, Counter())
    steps = [
        sequence.advance,
        sequence.worker_comes_or_goes,
        partial(sequence.repair, 0, 1, "hang", "redrive"),
        sequence.advance,
        partial(sequence.edit_concurrency, "a", "limit", "patch"),
    ]
    follow(sequence, steps)
    assert tocsin.statuses("a") == ["queued", "waiting"]


@pytest.mark.slow
@pytest.mark.parametrize(("how", "is_open"), [("continue", False), ("redrive", True)])
def test_failure_expires_with_its_run_while_a_repair_waits(
    tocsin: Deployment, how: str, is_open: bool
) -> None:
    """A repair is a new run, whereas a redrive keeps the failed run alive."""
    sequence = Sequence(tocsin, Counter())
    steps = [
        partial(sequence.delete, "b"),
        partial(sequence.delete, "c"),
        sequence.advance,
        sequence.worker_comes_or_goes,
        partial(sequence.repair, 0, 1, "succeed", how),
        partial(sequence.outage, 13),
        sequence.retention,
    ]
    follow(sequence, steps)
    assert ("permanent flows.simulated" in tocsin.open_causes()) == is_open


@pytest.mark.slow
def test_edit_in_maintenance_keeps_the_due_time_behind_an_excluded_day(tocsin: Deployment) -> None:
    sequence = Sequence(tocsin, Counter())
    edit = partial(sequence.edit_exclusions, (), None, "apply")
    steps = [
        *[sequence.advance] * 7,
        sequence.maintenance,
        *[sequence.advance] * 2,
        edit,
        sequence.maintenance,
    ]
    follow(sequence, steps)
    assert sequence.model.jobs["a"].gap(2 * reference.DAY) == "missed"


@pytest.mark.slow
def test_day_that_was_recorded_as_excluded_stays_so_after_two_edits(tocsin: Deployment) -> None:
    """The first edit shifts the day while one of its times waits for the jitter, and the second drops that time."""
    hours = (0, 6, 12, 18)
    fields = WORKFLOW_JOB | {"calendar": Calendar(hours, 1, (1,), None), "jitter": reference.HOUR}
    sequence = Sequence(tocsin, Counter())
    sequence.create([fields] * 3, list(CREATIONS))
    for step in (
        sequence.advance,
        sequence.advance,
        sequence.maintenance,
        partial(sequence.edit_schedule, "a", Calendar(hours, 1, (1,), "next"), "patch"),
        partial(sequence.edit_schedule, "a", Calendar((12,), 1, (), None), "patch"),
    ):
        step()
        sequence.agree()
    assert tocsin.why("a", time_of(SLOT))["code"] == "excluded"
    sequence.teardown()


@pytest.mark.slow
@pytest.mark.parametrize("overlap", ["queue_one", "allow"])
def test_queued_run_frees_its_permit_when_its_job_loses_the_limit(tocsin: Deployment, overlap: str) -> None:
    sequence = Sequence(tocsin, Counter())
    steps = [
        sequence.worker_comes_or_goes,
        partial(sequence.edit_concurrency, "a", "limit", "patch"),
        sequence.advance,
        partial(sequence.edit_concurrency, "b", "limit", "patch"),
        partial(sequence.edit_concurrency, "a", overlap, "patch"),
    ]
    follow(sequence, steps)
    assert tocsin.statuses("a") == tocsin.statuses("b") == ["queued"]


@pytest.mark.slow
@pytest.mark.parametrize(("overlap", "status"), [("limit", "scheduled"), ("skip", "queued")])
def test_edit_in_maintenance_takes_back_a_queued_run_with_a_permit(
    tocsin: Deployment, overlap: str, status: str
) -> None:
    sequence = Sequence(tocsin, Counter())
    sequence.create([WORKFLOW_JOB | {"overlap": overlap, "behaviour": "succeed"}] * 3, list(CREATIONS))
    for step in (
        sequence.worker_comes_or_goes,
        sequence.advance,
        sequence.maintenance,
        partial(sequence.edit_concurrency, "a", "allow", "patch"),
    ):
        step()
        sequence.agree()
    assert tocsin.statuses("a") == [status]
    for step in (sequence.maintenance, sequence.worker_comes_or_goes):
        step()
        sequence.agree()
    assert [tocsin.statuses(name) for name in NAMES] == [["succeeded"]] * 3
    sequence.teardown()


@pytest.mark.slow
def test_catch_up_decides_about_the_times_behind_a_cancelled_late_run(tocsin: Deployment) -> None:
    sequence = Sequence(tocsin, Counter())
    steps = [
        sequence.worker_comes_or_goes,
        partial(sequence.edit_concurrency, "a", "skip", "patch"),
        *[sequence.advance] * 3,
        partial(sequence.cancel, 0, in_batch=False),
    ]
    follow(sequence, steps)
    assert tocsin.statuses("a") == ["cancelled", "skipped", "skipped"]


@pytest.mark.slow
def test_time_behind_an_excluded_day_precedes_a_redrive_after_maintenance(tocsin: Deployment) -> None:
    sequence = Sequence(tocsin, Counter())
    steps = [
        partial(sequence.edit_concurrency, "a", "skip", "patch"),
        partial(sequence.edit_schedule, "a", Calendar((0,), 1, (2,), None), "patch"),
        *[sequence.advance] * 4,
        sequence.maintenance,
        partial(sequence.repair, 0, 1, "hang", "redrive"),
        partial(sequence.outage, 5),
    ]
    follow(sequence, steps)
    assert tocsin.statuses("a") == ["waiting", "running"]


def test_hundred_sequences_agree_with_the_model(tocsin: Deployment, search_seed: int) -> None:
    steps = sum((check(tocsin, search_seed + offset, 25) for offset in range(4)), Counter())
    # A hundred sequences may lack the rarest operation, the reset of a failed workflow.
    for further in range(search_seed * 100, search_seed * 100 + 8):
        if alphabet.operations_of(tocsin.requests) < set(alphabet.GENERATED_OPERATIONS):
            steps += check(tocsin, further, 25, FailingWorkflows)
    print(f"\n{dict(steps)}")
    assert alphabet.operations_of(tocsin.requests) == set(alphabet.GENERATED_OPERATIONS)


def test_repairs_of_workflows_agree_with_the_model(tocsin: Deployment, search_seed: int) -> None:
    steps = sum((check(tocsin, search_seed + offset, 25, FailingWorkflows) for offset in range(4)), Counter())
    print(f"\n{dict(steps)}")
    assert steps["reset"] > 0
    assert steps["continue"] > 0
