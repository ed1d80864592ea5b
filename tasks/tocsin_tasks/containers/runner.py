"""Runner of container tasks: one coroutine per container, which uses no thread while it waits.

An attempt creates the run's container or adopts it (`placement`), waits until it has ended (`watch`), reads its
output and removes it (`ending`), and only then reports. If the attempt is interrupted, the container is treated as
follows:
- cancelled, or over the timeout: stopped with the image's signal, killed after the grace period, removed.
- the worker drains: the container continues; the same attempt resumes on another worker, which adopts it.
- the lease is lost: the container is left alone, since the next attempt may already have adopted it. If there is no
  next attempt, the janitor removes it.

The timeout counts from the start of the container, whichever worker started it. While the engine does not respond, a
running attempt waits for it as long as its lease is valid.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import datetime
from typing import Any

from docker import APIClient
from docker.errors import APIError

from tocsin import clock
from tocsin.config.settings import Settings
from tocsin.errors import TocsinError
from tocsin.model.secret_reference import fill_secrets
from tocsin.model.status import Reason
from tocsin.model.tasks.docker_task import DockerTask
from tocsin.model.tasks.task import Task
from tocsin_tasks.containers import ending, log_stream, placement, spec
from tocsin_tasks.containers.container_log import ContainerLog
from tocsin_tasks.containers.engine import Engine, EngineDownError, RefusedError
from tocsin_tasks.containers.images import Images, MissingImageError, PullError
from tocsin_tasks.containers.janitor import Janitor
from tocsin_tasks.containers.placement import LostError, PlacedContainer
from tocsin_tasks.containers.secret_files import filled
from tocsin_tasks.containers.watch import Watch
from tocsin_tasks.execution.attempts import Attempt, Attempts, Stop
from tocsin_tasks.execution.live_log import LiveLogs
from tocsin_tasks.execution.outcome import Outcome, failed
from tocsin_tasks.execution.runner import Runner

logger = logging.getLogger(__name__)
AGAIN_SECONDS = 1.0  # between two calls while the engine does not respond
LAST_LINES_SECONDS = 5.0  # limit for following the log of an ended container
KILLED_SECONDS = 30.0  # limit for the end of a killed container
_CLIENT_FAULT = range(400, 500)
_REASONS: dict[type[TocsinError], Reason] = {
    MissingImageError: Reason.IMAGE_MISSING,
    PullError: Reason.IMAGE_PULL,
    EngineDownError: Reason.ENGINE,
}


class DockerRunner(Runner):
    """Container runner shared by all attempts of a process."""

    resumable = True  # the container continues and is adopted

    def __init__(self, settings: Settings, engine: Engine, attempts: Attempts) -> None:
        """No `attempts` start while the engine is unavailable."""
        self._policy = settings.policy
        self._limit = settings.output_limit
        self._engine = engine
        self._images = Images(engine)
        self._live = LiveLogs(settings)
        self._watch = Watch(engine, look=settings.docker_look, on_change=attempts.admission.set_available)
        self._janitor = Janitor(
            engine,
            settings.shards,
            held=lambda run: attempts.get(run) is not None,
            every=settings.docker_clean,
        )

    def loops(self) -> Sequence[Coroutine[Any, Any, None]]:
        """Return the watch, the janitor and the writer of the live logs."""
        return [self._watch.watch_forever(), self._janitor.clean_forever(), self._live.write_forever()]

    async def run(self, attempt: Attempt) -> Outcome:
        """Execute one attempt. Raises nothing but cancellation."""
        claimed = attempt.claimed
        try:
            task = Task.model_validate(claimed.task).docker
        except ValueError as error:
            return failed(
                Reason.BAD_TASK, f"this worker cannot read the job's container task ({type(error).__name__})"
            )
        assert task is not None
        problems = self._policy.docker.violations(task, claimed.namespace, claimed.owner)
        if problems:
            return failed(Reason.REFUSED, "; ".join(problem.detail for problem in problems))
        try:
            limit = self._policy.output_limit(claimed.namespace, self._limit)
            container = _Container(self._engine, self._watch, self._images, attempt, task, limit)
            return await container.run(self._live)
        except LostError:
            attempt.stop(Stop.LOST)
            await asyncio.sleep(0)  # raises the cancellation here
            raise
        except RefusedError as error:
            reason = Reason.BAD_TASK if error.status in _CLIENT_FAULT else Reason.ENGINE
            return failed(reason, f"the engine refused the container: {error}")
        except tuple(_REASONS) as error:
            return failed(_REASONS[type(error)], str(error))

    async def close(self) -> None:
        """End the engine's threads."""
        self._engine.close()


class _Container:
    """Container of one attempt."""

    def __init__(
        self, engine: Engine, watch: Watch, images: Images, attempt: Attempt, task: DockerTask, limit: int
    ) -> None:
        self._engine = engine
        self._watch = watch
        self._images = images
        self._attempt = attempt
        self._task = task
        self._limit = limit
        self._output_limit = attempt.claimed.output_limit(limit)
        self._name = spec.name_of(attempt.key)
        self._abandoned = False
        self._log: ContainerLog | None = None
        self._creating: asyncio.Future[PlacedContainer] | None = None

    async def run(self, live: LiveLogs) -> Outcome:
        try:
            async with _until(self._attempt.deadline):
                placed = await self._place()
        except TimeoutError:
            await self._discard()
            message = f"the container did not start within the timeout of {self._attempt.claimed.timeout:g} s"
            return failed(Reason.TIMEOUT, message)
        except asyncio.CancelledError:
            if self._attempt.stopped is Stop.CANCELLED:
                await self._discard()
            raise
        try:
            async with self._live_log(live, placed):
                timed_out = not await self._wait(placed.id, self._deadline(placed))
                if timed_out:
                    await self._stop(placed.id)
        except asyncio.CancelledError:
            if self._attempt.stopped is Stop.CANCELLED:
                await self._discard(placed)
            raise
        ended = await self._harvest(placed)
        return ending.outcome_of(ended, timeout=self._attempt.claimed.timeout if timed_out else None)

    @asynccontextmanager
    async def _live_log(self, live: LiveLogs, placed: PlacedContainer) -> AsyncIterator[None]:
        """Context in which the container's output is stored while it runs."""
        if not log_stream.can_follow(self._engine.url):
            yield
            return
        attempt = self._attempt
        mask = attempt.secrets.mask
        log = ContainerLog(
            self._engine.url, placed.id, attempt.key, placed.attempt, mask=mask, limit=self._limit
        )
        self._log = log
        if placed.adopted:
            await live.resume(log)
        live.add(log)
        follower = asyncio.create_task(log.follow())
        try:
            yield
            await asyncio.wait({follower}, timeout=LAST_LINES_SECONDS)
            follower.cancel()
            await asyncio.wait({follower})
            await log.finish()
            live.remove(log)
            await live.write()  # a reader who follows the run has the whole log when the run ends
        finally:
            follower.cancel()
            live.remove(log)

    def _has_lease(self) -> bool:
        """Return whether the attempt holds its lease. Also called in the engine's threads."""
        attempt = self._attempt
        return (
            not self._abandoned
            and attempt.stopped not in (Stop.LOST, Stop.DRAIN)
            and clock.monotonic() < attempt.lease_end
        )

    async def _place(self) -> PlacedContainer:
        number = self._attempt.claimed.lease.attempt
        adopted = await self._engine.call(
            lambda client: placement.adopt(client, number, self._name, self._has_lease)
        )
        if adopted is not None:
            logger.info("container_adopted run_id=%s", self._attempt.key)
            return adopted
        values = self._attempt.secrets.values
        image = await self._images.get(self._task, values)
        files = {name: fill_secrets(text, values) for name, text in self._task.secret_files.items()}

        def work(client: APIClient) -> PlacedContainer:
            limit = self._output_limit if self._attempt.claimed.lease.of else 0
            options = spec.host_config(self._task, image.volumes, self._engine.cpus, result_limit=limit)
            host = client.create_host_config(**options)
            config = spec.container_config(self._attempt.claimed, self._task, image.id, host, values)
            return placement.place(
                client,
                number,
                config,
                self._has_lease,
                lambda container: filled(client, container, files, self._task.user),
            )

        # Shielded: after a cancellation the created container must still be found and removed.
        self._creating = asyncio.ensure_future(self._engine.call(work))
        return await asyncio.shield(self._creating)

    def _deadline(self, placed: PlacedContainer) -> float:
        """Return the deadline on the monotonic clock; an adopted container has used a part of its timeout."""
        if not placed.adopted:
            return self._attempt.deadline
        elapsed = _seconds_since(placed.started_at)
        return min(self._attempt.deadline, clock.monotonic() + self._attempt.claimed.timeout - elapsed)

    async def _wait(self, container: str, deadline: float) -> bool:
        """Wait for the end of the container; return False if the deadline comes first."""
        event = self._watch.expect(container)
        event.set()  # the container may already have ended
        try:
            async with _until(deadline):
                while True:
                    await event.wait()
                    event.clear()
                    if await self._call(lambda client: ending.has_ended(client, container)):
                        return True
        except TimeoutError:
            return False
        finally:
            self._watch.forget(container)

    async def _stop(self, container: str) -> None:
        """Send the stop signal, and kill the container after the grace period. Raises LostError."""
        await self._call(lambda client: ending.send_signal(client, container, None))
        if not await self._wait(container, clock.monotonic() + self._task.stop_grace_sec):
            await self._call(lambda client: ending.send_signal(client, container, "SIGKILL"))
            if not await self._wait(container, clock.monotonic() + KILLED_SECONDS):
                logger.error(
                    "container_does_not_end run_id=%s: it was killed, but still runs", self._attempt.key
                )

    async def _harvest(self, placed: PlacedContainer) -> ending.ContainerExit:
        """Read the output and remove the container. Drains and late cancellations wait for this step."""
        mask = self._attempt.secrets.mask
        beginning = self._log.beginning if self._log else None
        work = asyncio.ensure_future(
            self._call(lambda client: ending.harvest(client, placed.id, self._output_limit, mask, beginning))
        )
        try:
            return await asyncio.shield(work)
        except asyncio.CancelledError:
            if self._attempt.stopped not in (Stop.DRAIN, Stop.CANCELLED):
                raise
            return await work

    async def _discard(self, placed: PlacedContainer | None = None) -> None:
        """Stop and remove the container, if there is one; the janitor removes it if this fails."""
        if placed is None:
            self._abandoned = True  # the engine's thread then neither creates nor starts the container
            if self._creating is not None:
                with suppress(TocsinError, *_FAULTS):
                    placed = await self._creating
            self._abandoned = False
        if placed is None:
            return
        container = placed.id
        try:
            await self._stop(container)
            await self._call(lambda client: ending.remove(client, container, force=True))
        except (TocsinError, *_FAULTS) as error:
            logger.warning("container_not_removed run_id=%s error=%s", self._attempt.key, error)

    async def _call[T](self, work: Callable[[APIClient], T]) -> T:
        """Call the engine, repeatedly while it does not respond and the lease is valid. Raises LostError."""

        def checked(client: APIClient) -> T:
            placement.check(self._may_finish)
            return work(client)

        while True:
            try:
                return await self._engine.call(checked)
            except EngineDownError:
                await asyncio.sleep(AGAIN_SECONDS)

    def _may_finish(self) -> bool:
        attempt = self._attempt
        return attempt.stopped is not Stop.LOST and clock.monotonic() < attempt.lease_end


_FAULTS = (APIError, ValueError)


def _until(deadline: float) -> asyncio.Timeout:
    """Return a timeout for a deadline on the monotonic clock."""
    return asyncio.timeout_at(asyncio.get_running_loop().time() + deadline - clock.monotonic())


def _seconds_since(text: str) -> float:
    """Return the seconds since a time given by the engine; 0 if it is invalid or in the future."""
    try:
        time = datetime.fromisoformat(text[:19] + "+00:00")
    except ValueError:
        return 0.0
    return max(0.0, (clock.now() - time).total_seconds())
