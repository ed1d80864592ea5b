"""The slot groups of a real worker, which work only while the test lets them. Broker and targets are simulated."""

from __future__ import annotations

import asyncio
from collections import Counter
from datetime import timedelta

import pytest
from msgspec.structs import replace

from tests.support.patience import PATIENCE
from tocsin import PermanentError, activity, clock, workflow
from tocsin.config.queues import consumed, queue_name
from tocsin.model import policy
from tocsin.model.status import Reason, Tier
from tocsin.model.tasks.task_kinds import ACTIVITY, TASK_KINDS, WORKFLOW
from tocsin.runtime.cancellation import cancel_tasks
from tocsin.store.runs.output import Output
from tocsin.workflows.catalog import Catalog
from tocsin.workflows.definitions import caller
from tocsin.workflows.host import Host
from tocsin_tasks import runners
from tocsin_tasks.execution import claimer, dispatcher, finisher
from tocsin_tasks.execution.attempts import Stop
from tocsin_tasks.execution.context import WorkerContext
from tocsin_tasks.execution.observer import AttemptObserver, Counters
from tocsin_tasks.execution.outcome import Succeeded, conclude, failed
from tocsin_tasks.execution.pg_listener import Notification
from tocsin_tasks.execution.runner import Runner
from tocsin_tasks.execution.secret_cache import SecretCache
from tocsin_tasks.messages.strategy import Delivery
from tocsin_tasks.workflows import advancing, local_activities

RETRY_DELAY = timedelta(hours=2)
FOREVER = timedelta(days=1000).total_seconds()


class Targets(Runner):
    """Targets of all jobs. `behaviour` has `succeed`, `fail`, `hang`, `flaky` or an outcome for each job's name."""

    current: Targets

    def __init__(self, changed: asyncio.Event) -> None:
        self._changed = changed
        self.reset()

    def reset(self):
        Targets.current = self
        self.behaviour, self.calls, self.hanging = {}, [], {}
        self.subjects, self.waits = {}, Counter()  # of workflows

    async def _hang(self, subject):
        while self.behaviour[subject[0]] == "hang":
            release = self.hanging.setdefault(subject, asyncio.Event())
            self._changed.set()
            await release.wait()

    def release(self):
        for subject in [subject for subject in self.hanging if self.behaviour[subject[0]] != "hang"]:
            self.hanging.pop(subject).set()

    async def run(self, attempt):
        self.calls.append(claim := attempt.claimed)
        await self._hang(subject_of(claim))
        behaviour = self.behaviour[claim.job_name]
        if not isinstance(behaviour, str):
            return behaviour
        if behaviour == "fail":
            return failed(Reason.HTTP_STATUS, "status 400", http_status=400)
        if behaviour == "flaky" and claim.lease.attempt == claim.past_attempts + 1:
            return failed(Reason.HTTP_STATUS, "status 500", http_status=500)
        content = claim.scheduled_at.isoformat().encode()
        return Succeeded(
            output=Output(content=content, content_type="text/plain", size=len(content), truncated=False)
        )

    @activity(timeout="1h")
    async def wait(self, subject: tuple[str, str]) -> None:
        await self._hang(subject)


def change_results(monkeypatch, fields_of):
    """Replace fields of each result by those that the function returns for its claim."""
    monkeypatch.setattr(
        dispatcher,
        "conclude",
        lambda claim, *args, **options: replace(conclude(claim, *args, **options), **fields_of(claim)),
    )


async def _host():
    return Host()


def subject_of(claim):
    return claim.job_name, claim.scheduled_at.isoformat()


@workflow(name="flows.simulated")
async def simulated(*_) -> str:
    """Wait for the target. Its behaviour then stands for the deployed code, so a repair can have another outcome."""
    targets, waits = Targets.current, 0
    name, at = subject = targets.subjects[caller.get().own_run_id]
    while waits < targets.waits[subject] or targets.behaviour[name] == "hang":
        waits += 1
        targets.waits[subject] = max(targets.waits[subject], waits)  # a replay must wait as often
        await Targets.wait(subject)
    if isinstance(targets.behaviour[name], timedelta):
        await asyncio.sleep(targets.behaviour[name].total_seconds())  # noqa: TID251  # a timer on the driven clock
    if targets.behaviour[name] == "fail":
        raise PermanentError("status 400")
    return at


@activity
async def echo(number: int) -> int:
    return number


@workflow(name="flows.fanned")
async def fanned(count: int) -> None:
    """Run activities and a child, and then wait for a signal."""
    closed = asyncio.Event()

    @workflow.signal
    def close() -> None:
        closed.set()

    if count:
        await asyncio.gather(*map(echo, range(count)), fanned.child(0))
        await closed.wait()


class RecordedWorkflows(Runner):
    """The real runner of workflows, whose claims count as calls."""

    resumable = True

    def __init__(self, runner, targets):
        self._runner, self._targets = runner, targets

    async def run(self, attempt):
        self._targets.calls.append(attempt.claimed)
        subject = self._targets.subjects.setdefault(str(attempt.key), subject_of(attempt.claimed))
        self._targets.waits[subject] += 1  # so that a repair does new work
        return await self._runner.run(attempt)


class DrivenWorker(AttemptObserver):
    """Worker of the pool `default`. It observes its attempts and acknowledgements, to know when it is idle."""

    def __init__(self, settings):
        super().__init__(Counters())
        self._runner, self._patch = asyncio.Runner(), pytest.MonkeyPatch()
        # These times pass on the machine's clock, or are random.
        self._patch.setattr(claimer, "CLAIM_SECONDS", 0)
        self._patch.setattr(finisher, "FINISH_SECONDS", 0)
        self._patch.setattr(local_activities, "LOCAL_SECONDS", FOREVER)
        self._patch.setattr(advancing, "BUSY_SECONDS", FOREVER)
        self._patch.setattr(policy, "backoff", lambda *_: RETRY_DELAY)
        self._changed, self._unsettled, self._has_ended = asyncio.Event(), 0, False
        self.targets = Targets(self._changed)
        settings = settings.model_copy(
            update={"workflows": __name__, "run_lease": FOREVER, "workflow_slots": 1000}
        )
        self._context = WorkerContext(
            settings=settings, worker_id="w-1", queues=consumed(Tier, ["default"], 1, ("", WORKFLOW, ACTIVITY)),
            acks=self, observer=self, secrets=SecretCache(settings.shards, settings.secret_keys),
            catalog=Catalog([simulated, fanned], [self.targets, echo]),
        )  # fmt: skip
        loop = self._runner.get_loop()
        self._groups = runners.slot_groups(self._context, None, None, self._runner.run(_host()))
        by_kind = self._groups[""].dispatcher.runners
        self._real_runners = list(by_kind.values())
        by_kind |= dict.fromkeys(TASK_KINDS, self.targets) | {
            WORKFLOW: RecordedWorkflows(by_kind[WORKFLOW], self.targets)
        }
        self._loops = [
            loop.create_task(work)
            for group in self._groups.values()
            for work in (group.paths[0].claimer.claim_forever(), group.paths[0].finisher.finish_forever())
        ]

    def settle(self, message, verdict):
        self._unsettled -= 1
        self._changed.set()

    def ended(self, attempt, status):
        self._has_ended = True
        self.dropped(attempt)

    def dropped(self, attempt):
        if release := self.targets.hanging.pop(subject_of(attempt.claimed), None):
            release.set()
        self._changed.set()

    def work(self, queued, available):
        """Receive messages, and work until all attempts have ended or hang; return whether one has ended."""
        self._has_ended, calls = False, self.targets.calls
        first_call = len(calls)
        self._runner.run(self._work(queued, available))
        calls[first_call:] = sorted(calls[first_call:], key=lambda claim: claim.scheduled_at)
        return self._has_ended

    async def _work(self, queued, available):
        for group in self._groups.values():
            group.available_since = clock.monotonic() - available
            await group.paths[0].heartbeat.beat(group.attempts.all())
        await self._until_idle()
        self._unsettled += len(queued)
        for key, attempt, tier, kind in queued:
            delivery = Delivery(
                message=Notification(queue_name(tier, kind=kind)), key=key, attempt=attempt, kind=kind
            )
            self._groups.get(kind, self._groups[""]).claim(delivery)
        self.targets.release()
        await self._until_idle()
        for attempts in (self._groups[kind].attempts for kind in ("", WORKFLOW)):
            occupied = sum(not attempt.lent for attempt in attempts.all())
            assert attempts.admission.free + occupied == attempts.admission.slots, "a slot was lost"

    def _attempts(self):
        return [attempt for group in self._groups.values() for attempt in group.attempts.all()]

    async def _until_idle(self):
        def is_busy(attempt):
            return attempt.stopped or subject_of(attempt.claimed) not in self.targets.hanging

        async with asyncio.timeout(PATIENCE):
            while self._unsettled or any(map(is_busy, self._attempts())):
                self._changed.clear()
                await self._changed.wait()

    def reset(self):
        """Give up the attempts that hang."""
        for attempt in self._attempts():
            attempt.stop(Stop.LOST)
        self._runner.run(self._until_idle())
        self.targets.reset()

    def close(self):
        self.reset()
        self._runner.run(cancel_tasks(self._loops))
        for part in (*self._real_runners, *self._groups.values()):
            self._runner.run(part.close())
        self._context.secrets.close()
        self._runner.close()
        self._patch.undo()
